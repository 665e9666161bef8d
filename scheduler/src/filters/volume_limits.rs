//! A CSI driver attaches only so many volumes to a node.

use std::collections::HashSet;

use keelson_client::ObjectKey;
use keelson_client::storage::{class_of_claim, volume_name};

use super::{Plugin, Rejection};
use crate::cluster::{NodeInfo, PodInfo, Storage};

/// Rejects a node on which the pod's volumes would exceed a CSI driver's attach limit, or that
/// lacks a driver which must be there.
pub fn filter(storage: &Storage, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    if pod.claims.is_empty() || !pod.profile().uses(Plugin::NodeVolumeLimits) {
        return Ok(());
    }
    for driver in storage.drivers.missing_on(node.name()) {
        if pod
            .claims
            .iter()
            .any(|(claim, _)| driver_of(storage, claim) == Some(driver))
        {
            let reason = format!("{driver} CSI driver is not installed on the node");
            return Err(Rejection::new(Plugin::NodeVolumeLimits, reason, true));
        }
    }
    for (driver, limit) in storage.drivers.limits(node.name()) {
        let uses_driver = |claim: &&ObjectKey| driver_of(storage, claim) == Some(driver);
        let present = node.pods.values().flat_map(|other| &other.claims);
        let mut claims: HashSet<&ObjectKey> = present
            .map(|(claim, _)| claim)
            .filter(uses_driver)
            .collect();
        let before = claims.len();
        claims.extend(
            pod.claims
                .iter()
                .map(|(claim, _)| claim)
                .filter(uses_driver),
        );
        if claims.len() > before.max(*limit) {
            return Err(Rejection::new(
                Plugin::NodeVolumeLimits,
                "node(s) exceed max volume count",
                true,
            ));
        }
    }
    Ok(())
}

/// Returns the CSI driver of the claim's volume, or its StorageClass's provisioner if it has no
/// volume yet.
fn driver_of<'a>(storage: &'a Storage, claim: &ObjectKey) -> Option<&'a String> {
    let claim = storage.claim(claim)?;
    match volume_name(claim).and_then(|name| storage.volume(name)) {
        Some(volume) => Some(&volume.spec.as_ref()?.csi.as_ref()?.driver),
        None => Some(&storage.class(class_of_claim(claim)?)?.provisioner),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::ClusterState;
    use crate::decide::decide;
    use crate::testing::{cluster, object, place, pod};

    fn user(cluster: &mut ClusterState, name: &str) -> Arc<PodInfo> {
        let class = json!({"metadata": {"name": "disks"}, "provisioner": "driver", "volumeBindingMode": "WaitForFirstConsumer"});
        cluster
            .storage
            .set_class("disks", from_value(class).expect("a class"));
        let spec =
            json!({"storageClassName": "disks", "resources": {"requests": {"storage": "2Gi"}}});
        cluster.storage.set_claim(
            &ObjectKey::new("default", name),
            from_value(object(name, json!({}), spec)).expect("a claim"),
        );
        pod(
            name,
            json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}),
        )
    }

    fn outcome(cluster: &ClusterState, pod: &PodInfo) -> String {
        decide(cluster, pod, 0, |_| 0).unwrap_or_else(|unfit| unfit.message())
    }

    #[test]
    fn a_node_takes_as_many_volumes_as_its_driver_says() {
        let mut cluster = cluster(&["a"]);
        let node = json!({"spec": {"drivers": [{"name": "driver", "nodeID": "a", "allocatable": {"count": 1}}]}});
        cluster
            .storage
            .drivers
            .set_node("a", Some(&from_value(node).expect("a node")));
        let (first, second) = (user(&mut cluster, "first"), user(&mut cluster, "second"));
        assert_eq!(outcome(&cluster, &first), "a");
        place(&mut cluster, &first, "a");
        assert_eq!(
            outcome(&cluster, &second),
            "0/1 nodes are available: 1 node(s) exceed max volume count."
        );
    }

    #[test]
    fn a_driver_can_keep_its_pods_from_nodes_that_lack_it() {
        let mut cluster = cluster(&["a", "b"]);
        let pod = user(&mut cluster, "pod");
        let driver =
            from_value(json!({"spec": {"preventPodSchedulingIfMissing": true}})).expect("a driver");
        cluster.storage.drivers.set_driver("driver", Some(&driver));
        assert_eq!(
            outcome(&cluster, &pod),
            "0/2 nodes are available: 2 driver CSI driver is not installed on the node."
        );
        let node = from_value(json!({"spec": {"drivers": [{"name": "driver"}]}})).expect("a node");
        cluster.storage.drivers.set_node("b", Some(&node));
        assert_eq!(outcome(&cluster, &pod), "b");
    }

    #[test]
    fn a_volume_is_made_where_its_driver_has_room() {
        let mut cluster = cluster(&["a", "b"]);
        let pod = user(&mut cluster, "pod");
        let driver = from_value(json!({"spec": {"storageCapacity": true}})).expect("a driver");
        cluster.storage.drivers.set_driver("driver", Some(&driver));
        for (size, want) in [
            (
                "1Gi",
                "0/2 nodes are available: 2 node(s) did not have enough free storage.",
            ),
            ("2Gi", "b"),
        ] {
            let room = json!({"storageClassName": "disks", "capacity": size, "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": "b"}}});
            cluster
                .storage
                .drivers
                .set_capacity(&pod.key, Some(&from_value(room).expect("a capacity")));
            assert_eq!(outcome(&cluster, &pod), want);
        }
    }
}
