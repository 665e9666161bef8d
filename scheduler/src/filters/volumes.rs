//! Volume binding: the node must reach the volumes that the pod's claims have, and there must be
//! volumes for the others or a way to make them there.

use std::borrow::Cow;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm};
use keelson_client::local_volumes::state_of;
use keelson_client::storage::{
    best_match, class_of_claim, is_bound, is_reachable, request, volume_name, waits_for_consumer,
};
use keelson_client::{Cached, ObjectKey, annotation};
use keelson_volumes::storage::sized::{Room, SOURCE_NODE};

use super::{Plugin, Rejection};
use crate::cluster::{ClusterState, NodeInfo, PodInfo};

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const NOT_ENOUGH_STORAGE: &str = "node(s) did not have enough free storage";
const NO_SIZED_VOLUMES: &str = "node(s) cannot keep sized volumes";
const SOURCE_CONFLICT: &str = "node(s) didn't have the data source of a PersistentVolumeClaim";
const NODE_AFFINITY_CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";
const ZONE_CONFLICT: &str = "node(s) had no available volume zone";
const VOLUME_MISSING: &str =
    "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

/// The labels that restrict a volume to a zone or region.
const ZONE_LABELS: &[&str] = &[
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

/// A pod's PersistentVolumeClaims, sorted into bound ones and ones that wait for their first
/// consumer.
#[derive(Default)]
pub struct Prepared {
    /// The volumes of the bound claims. `None` stands for a volume that no longer exists.
    bound: Vec<Option<Arc<PersistentVolume>>>,
    /// The unbound claims, the smallest first, so that it does not take a volume that a larger one
    /// needs.
    waiting: Vec<Arc<PersistentVolumeClaim>>,
    /// The nodes that have the data sources of the unbound `sized` claims. A copy shares blocks
    /// with its source, and so its node.
    source_nodes: Vec<String>,
}

/// The claims to bind and to provision, so that a pod has its volumes on the chosen node.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The claims to bind, each with its existing volume.
    pub bindings: Vec<(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>)>,
    /// The claims whose volumes must be provisioned.
    pub provisions: Vec<Arc<PersistentVolumeClaim>>,
}

impl Plan {
    pub fn is_empty(&self) -> bool {
        self.bindings.is_empty() && self.provisions.is_empty()
    }

    pub fn claims(&self) -> impl Iterator<Item = &Arc<PersistentVolumeClaim>> {
        self.bindings
            .iter()
            .map(|(claim, _)| claim)
            .chain(&self.provisions)
    }
}

/// Sorts the pod's claims into bound and waiting ones. Fails if a claim rules out every node, for
/// instance because it is missing.
pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Result<Prepared, Rejection> {
    let refuse = |why: String| Err(Rejection::new(Plugin::VolumeBinding, why, false));
    let mut prepared = Prepared::default();
    for (key, is_ephemeral) in &pod.claims {
        let name = &key.name;
        let Some(claim) = cluster.storage.claim(key) else {
            return refuse(match is_ephemeral {
                true => format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                ),
                false => format!("persistentvolumeclaim {name:?} not found"),
            });
        };
        if claim
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            == Some("Lost")
        {
            let volume = volume_name(claim).unwrap_or_default();
            return refuse(format!(
                "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
            ));
        }
        if claim.metadata.deletion_timestamp.is_some() {
            return refuse(format!("persistentvolumeclaim {name:?} is being deleted"));
        }
        let owners = claim.metadata.owner_references.iter().flatten();
        if *is_ephemeral
            && !owners
                .into_iter()
                .any(|owner| owner.controller == Some(true) && owner.uid == pod.uid())
        {
            let (claim, pod) = (key, &pod.key);
            return refuse(format!(
                "PVC {claim} was not created for pod {pod} (pod is not owner)"
            ));
        }
        if is_bound(claim) {
            let volume = volume_name(claim).and_then(|volume| cluster.storage.volume(volume));
            if let Some(state) = volume.and_then(|volume| state_of(volume).hold()) {
                return refuse(format!(
                    "the volume of persistentvolumeclaim {name:?} is {state}"
                ));
            }
            prepared.bound.push(volume.cloned());
            continue;
        }
        let class = class_of_claim(claim).and_then(|class| cluster.storage.class(class));
        if volume_name(claim).is_some() || !class.is_some_and(|class| waits_for_consumer(class)) {
            return refuse(keelson_questions::scheduler::UNBOUND_CLAIMS.to_owned());
        }
        let has_source = claim
            .spec
            .as_ref()
            .is_some_and(|spec| spec.data_source.is_some() || spec.data_source_ref.is_some());
        if has_source && cluster.storage.requested_image_bytes(claim).is_some() {
            let Some(node) = annotation(&claim.metadata, SOURCE_NODE) else {
                return refuse(format!(
                    "waiting for the data source of persistentvolumeclaim {name:?} to be ready"
                ));
            };
            prepared.source_nodes.push(node.to_owned());
        }
        prepared.waiting.push(claim.clone());
    }
    prepared.waiting.sort_by_key(|claim| request(claim));
    Ok(prepared)
}

/// Rejects a node that cannot reach the pod's bound volumes, or cannot get a volume for each
/// unbound claim.
pub(super) fn filter(
    prepared: &Prepared,
    cluster: &ClusterState,
    node: &NodeInfo,
) -> Result<(), Rejection> {
    if prepared.bound.is_empty() && prepared.waiting.is_empty() {
        return Ok(());
    }
    evaluate(prepared, cluster, node)
        .map(drop)
        .map_err(|why| Rejection::new(Plugin::VolumeBinding, why, false))
}

/// Returns the claims to bind or provision for the pod on a node that has passed the filter. For
/// another node the plan is empty.
pub fn plan(cluster: &ClusterState, pod: &PodInfo, node: &str) -> Plan {
    let prepared = if pod.claims.is_empty() {
        None
    } else {
        prepare(cluster, pod).ok()
    };
    let node = cluster.node(node);
    let plan = prepared
        .zip(node)
        .and_then(|(prepared, node)| evaluate(&prepared, cluster, node).ok());
    plan.unwrap_or_default()
}

/// Checks the bound volumes against the node, and plans a binding or a provisioning for each
/// waiting claim. Fails with the reason.
fn evaluate(
    prepared: &Prepared,
    cluster: &ClusterState,
    node: &NodeInfo,
) -> Result<Plan, Cow<'static, str>> {
    for volume in &prepared.bound {
        let volume = volume.as_ref().ok_or(VOLUME_MISSING)?;
        if !is_reachable(volume, |key| node.label(key)) {
            return Err(NODE_AFFINITY_CONFLICT.into());
        }
        if !is_in_zone(volume, node) {
            return Err(ZONE_CONFLICT.into());
        }
    }
    if prepared
        .source_nodes
        .iter()
        .any(|source| source != node.name())
    {
        return Err(SOURCE_CONFLICT.into());
    }
    let (mut plan, mut new_image_bytes) = (Plan::default(), 0u64);
    for claim in &prepared.waiting {
        let key = claim.key();
        let selected = cluster.storage.node_of(&key, claim);
        match selected {
            Some(chosen) if chosen != node.name() => return Err(NO_VOLUME.into()),
            Some(_) => {}
            None => {
                if let Some(volume) = find_volume(claim, &key, cluster, node, &plan) {
                    plan.bindings.push((claim.clone(), volume.clone()));
                    continue;
                }
            }
        }
        if !can_provision(claim, cluster, node) {
            return Err(NO_VOLUME.into());
        }
        let class = class_of_claim(claim).and_then(|class| cluster.storage.class(class));
        if class.is_some_and(|class| {
            !cluster
                .storage
                .drivers
                .has_room(class, &request(claim), node)
        }) {
            return Err(NOT_ENOUGH_STORAGE.into());
        }
        if let Some(bytes) = cluster.storage.requested_image_bytes(claim) {
            // A claim that has its node is booked there already, and a pod may name one claim
            // twice.
            if selected.is_none()
                && !plan
                    .provisions
                    .iter()
                    .any(|planned| Arc::ptr_eq(planned, claim))
            {
                new_image_bytes = new_image_bytes.saturating_add(bytes);
            }
            check_room(cluster, node, new_image_bytes)?;
        }
        plan.provisions.push(claim.clone());
    }
    Ok(plan)
}

/// Fails with the reason if the node cannot take further images of so many bytes.
pub(crate) fn check_room(
    cluster: &ClusterState,
    node: &NodeInfo,
    bytes: u64,
) -> Result<(), Cow<'static, str>> {
    match node.sized_room() {
        Some(Room::Bytes(room))
            if cluster
                .storage
                .booked_bytes(node.name())
                .saturating_add(bytes)
                <= room =>
        {
            Ok(())
        }
        Some(Room::Bytes(_)) => Err(NOT_ENOUGH_STORAGE.into()),
        Some(Room::Unusable(why)) => Err(format!("{NO_SIZED_VOLUMES}: {why:.300}").into()),
        None => Err(
            format!("{NO_SIZED_VOLUMES}: the agent is starting or of an earlier release").into(),
        ),
    }
}

/// Returns the best available volume for the claim that the node can reach and that `plan` does not
/// use yet.
fn find_volume<'c>(
    claim: &PersistentVolumeClaim,
    key: &ObjectKey,
    cluster: &'c ClusterState,
    node: &NodeInfo,
    plan: &Plan,
) -> Option<&'c Arc<PersistentVolume>> {
    let is_taken = |volume: &PersistentVolume| {
        plan.bindings
            .iter()
            .any(|(_, taken)| taken.metadata.name == volume.metadata.name)
    };
    let is_here = |volume: &PersistentVolume| is_reachable(volume, |key| node.label(key));
    let class = class_of_claim(claim).unwrap_or_default();
    let volumes = cluster.storage.open_volumes(class, key);
    // `best_match` returns a volume that is reserved for the claim even if this node cannot reach
    // it.
    best_match(claim, volumes, |volume| {
        !is_taken(volume) && is_here(volume)
    })
    .filter(|volume| is_here(volume))
}

/// Returns true if the claim's StorageClass has a provisioner and allows the node's topology.
pub(crate) fn can_provision(
    claim: &PersistentVolumeClaim,
    cluster: &ClusterState,
    node: &NodeInfo,
) -> bool {
    let Some(class) = class_of_claim(claim).and_then(|class| cluster.storage.class(class)) else {
        return false;
    };
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    !class.provisioner.is_empty()
        && class.provisioner != "kubernetes.io/no-provisioner"
        && (topologies.is_empty() || topologies.iter().any(|term| matches_topology(term, node)))
}

fn matches_topology(term: &TopologySelectorTerm, node: &NodeInfo) -> bool {
    let mut requirements = term.match_label_expressions.iter().flatten();
    requirements.all(|requirement| {
        node.label(&requirement.key)
            .is_some_and(|value| requirement.values.iter().any(|allowed| allowed == value))
    })
}

/// Returns true if the node's zone and region match the volume's labels, which may list several as
/// `a__b`. A node without such labels matches every volume.
fn is_in_zone(volume: &PersistentVolume, node: &NodeInfo) -> bool {
    if ZONE_LABELS.iter().all(|key| node.label(key).is_none()) {
        return true;
    }
    let labels = volume.metadata.labels.as_ref();
    let mut zones = ZONE_LABELS
        .iter()
        .filter_map(|key| Some((key, labels?.get(*key)?)));
    zones.all(|(key, zones)| {
        node.label(key)
            .is_some_and(|own| zones.split("__").any(|zone| zone == own))
    })
}

#[cfg(test)]
#[path = "volumes_tests.rs"]
mod tests;
