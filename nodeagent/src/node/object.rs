//! The Node object: made at registration, kept up to date after it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{
    DaemonEndpoint, Node, NodeAddress, NodeDaemonEndpoints, NodeFeatures, NodeRuntimeHandler,
    NodeRuntimeHandlerFeatures, NodeSpec, NodeStatus, NodeSystemInfo, Taint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Client, Error, Patch};
use keelson_objects::cloud::PROVIDED_IPS;
use nodeagent_pods::cloud::Cloud;
use nodeagent_resources::volumes::kernel;
use serde_json::{Value, json};

use super::capacity::Resources;
use super::info;

/// Schedulers and autoscalers that are built on upstream's framework keep a pod that needs one of
/// these from a node that lacks it.
const DECLARED_FEATURES: [&str; 3] = [
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// What the node says of itself, apart from its conditions and images.
#[derive(Clone, Debug)]
pub struct Description {
    pub name: String,
    pub ips: Vec<IpAddr>,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    /// What others have to know of this node and upstream has no field for.
    pub annotations: BTreeMap<String, String>,
    pub capacity: Resources,
    pub allocatable: Resources,
    pub info: NodeSystemInfo,
    /// The port of the streaming listener.
    pub port: u16,
}

impl Description {
    fn all_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        let arch = info::architecture();
        for (key, value) in [
            ("kubernetes.io/hostname", self.name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", arch),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", arch),
        ] {
            labels
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
        labels
    }

    /// The status without conditions and images.
    pub fn status(&self) -> NodeStatus {
        let mut addresses: Vec<NodeAddress> = self
            .ips
            .iter()
            .map(|ip| NodeAddress {
                type_: "InternalIP".to_owned(),
                address: ip.to_string(),
            })
            .collect();
        addresses.push(NodeAddress {
            type_: "Hostname".to_owned(),
            address: self.name.clone(),
        });
        NodeStatus {
            addresses: Some(addresses),
            capacity: Some(self.capacity.clone()),
            allocatable: Some(self.allocatable.clone()),
            daemon_endpoints: Some(NodeDaemonEndpoints {
                kubelet_endpoint: Some(DaemonEndpoint {
                    port: i32::from(self.port),
                }),
            }),
            node_info: Some(self.info.clone()),
            declared_features: Some(DECLARED_FEATURES.map(str::to_owned).into()),
            features: Some(NodeFeatures {
                supplemental_groups_policy: Some(true),
            }),
            runtime_handlers: Some(handlers(BTreeSet::new(), "")),
            ..NodeStatus::default()
        }
    }

    /// Makes the Node, or brings labels and annotations of the one that is there up to date. Its
    /// taints are the administrator's.
    pub(super) async fn register(
        &self,
        cloud: &Cloud,
        client: &Client,
        mut status: NodeStatus,
    ) -> Result<Node, Error> {
        cloud.set_addresses(&NodeStatus::default(), &mut status);
        let nodes = client.all::<Node>();
        let labels = self.all_labels();
        let mut fresh = Node {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                labels: Some(labels.clone()),
                annotations: Some(self.annotations.clone()),
                ..ObjectMeta::default()
            },
            spec: Some(NodeSpec {
                taints: (!self.taints.is_empty()).then(|| self.taints.clone()),
                ..NodeSpec::default()
            }),
            status: Some(status),
        };
        cloud.prepare(&mut fresh, &self.ips);
        match nodes.create(&fresh).await {
            Err(error) if error.is_already_exists() => {}
            other => return other,
        }
        let known = nodes.get(&self.name).await?;
        let says = |map: &Option<BTreeMap<String, String>>, wanted: &BTreeMap<String, String>| {
            wanted
                .iter()
                .all(|(key, value)| map.as_ref().and_then(|map| map.get(key)) == Some(value))
        };
        let annotations = fresh.metadata.annotations.unwrap_or_default();
        let mut patch = json!({});
        if !says(&known.metadata.labels, &labels)
            || !says(&known.metadata.annotations, &annotations)
        {
            patch["metadata"] = json!({"labels": labels, "annotations": annotations});
        }
        if !annotations.contains_key(PROVIDED_IPS) && keelson_client::cloud::has_provider(&known) {
            patch["metadata"]["annotations"][PROVIDED_IPS] = Value::Null;
        }
        let sharing = keelson_volumes::sharing::CAPABLE;
        if !labels.contains_key(sharing) && keelson_client::local_volumes::can_share(&known) {
            patch["metadata"]["labels"][sharing] = Value::Null;
        }
        match (
            cloud.provider_id(),
            known
                .spec
                .as_ref()
                .and_then(|spec| spec.provider_id.as_deref()),
        ) {
            (Some(given), None | Some("")) => patch["spec"] = json!({"providerID": given}),
            (Some(given), Some(kept)) if given != kept => {
                tracing::warn!(
                    given,
                    kept,
                    "the provider ID changes only when the Node is deleted"
                );
            }
            _ => {}
        }
        if patch == json!({}) {
            Ok(known)
        } else {
            nodes.patch(&self.name, &Patch::Merge(patch)).await
        }
    }
}

/// Lists the runtimes, where the empty name is that of pods without a class. Only of runc is it
/// known what it can do.
pub(super) fn handlers(names: BTreeSet<String>, default: &str) -> Vec<NodeRuntimeHandler> {
    let features = NodeRuntimeHandlerFeatures {
        recursive_read_only_mounts: Some(kernel::has_recursive_read_only()),
        user_namespaces: Some(kernel::has_user_namespaces()),
    };
    let is_runc = |name: &str| matches!(name, "" | "runc");
    let of = |name: &str, runtime: &str| NodeRuntimeHandler {
        name: Some(name.to_owned()),
        features: is_runc(runtime).then(|| features.clone()),
    };
    let others = names
        .iter()
        .filter(|name| !is_runc(name))
        .map(|name| of(name, name));
    [of("", default), of("runc", "runc")]
        .into_iter()
        .chain(others)
        .collect()
}

/// What an administrator has added to the node's capacity stays, and pods may have all of it.
pub fn keep_others_resources(known: &NodeStatus, wanted: &mut NodeStatus) {
    for (name, amount) in known.capacity.iter().flatten() {
        for list in [&mut wanted.capacity, &mut wanted.allocatable] {
            list.get_or_insert_default()
                .entry(name.clone())
                .or_insert_with(|| amount.clone());
        }
    }
}

/// The fields of the status that changed, as a strategic merge patch; `None` when none did.
pub fn status_patch(known: &NodeStatus, wanted: &NodeStatus) -> Option<Patch> {
    let fields = |status: &NodeStatus| match serde_json::to_value(status) {
        Ok(Value::Object(fields)) => fields,
        // A status is a struct of plain data: it is always written as an object.
        _ => serde_json::Map::new(),
    };
    let known = fields(known);
    // The API server leaves out an empty list.
    let differs =
        |(name, value): &(String, Value)| *value != *known.get(name).unwrap_or(&json!([]));
    let mut changed: serde_json::Map<String, Value> =
        fields(wanted).into_iter().filter(differs).collect();
    // Addresses are merged by their type, which those of two families share.
    if let Some(Value::Array(addresses)) = changed.get_mut("addresses") {
        addresses.push(json!({"$patch": "replace"}));
    }
    // A patch adds to a map: what has left the capacity has to be named.
    if let (Some(Value::Object(before)), Some(Value::Object(now))) =
        (known.get("allocatable"), changed.get_mut("allocatable"))
    {
        for name in before.keys() {
            now.entry(name.as_str()).or_insert(Value::Null);
        }
    }
    (!changed.is_empty()).then(|| Patch::Strategic(json!({ "status": changed })))
}

/// `key=value` labels.
pub fn parse_labels(texts: &[String]) -> Result<BTreeMap<String, String>, String> {
    let pairs = texts.iter().filter(|text| !text.is_empty());
    pairs
        .map(|text| {
            let pair = text
                .split_once('=')
                .ok_or_else(|| format!("--node-labels: {text:?} is not key=value"))?;
            Ok((pair.0.to_owned(), pair.1.to_owned()))
        })
        .collect()
}

/// `key=value:effect` taints; the value may be missing.
pub fn parse_taints(texts: &[String]) -> Result<Vec<Taint>, String> {
    let taints = texts.iter().filter(|text| !text.is_empty());
    taints
        .map(|text| {
            let wrong = || format!("--register-with-taints: {text:?} is not key=value:effect");
            let (name, effect) = text.rsplit_once(':').ok_or_else(wrong)?;
            if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
                return Err(wrong());
            }
            let (key, value) = name.split_once('=').unwrap_or((name, ""));
            Ok(Taint {
                key: key.to_owned(),
                value: (!value.is_empty()).then(|| value.to_owned()),
                effect: effect.to_owned(),
                time_added: None,
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taints_are_read_with_and_without_values() {
        let taints =
            parse_taints(&["a=b:NoSchedule".to_owned(), "c:NoExecute".to_owned()]).expect("taints");
        assert_eq!(
            (taints[0].key.as_str(), taints[0].value.as_deref()),
            ("a", Some("b"))
        );
        assert_eq!(
            (taints[1].key.as_str(), taints[1].value.as_deref()),
            ("c", None)
        );
        assert!(parse_taints(&["a=b".to_owned()]).is_err());
        assert!(parse_taints(&["a=b:Never".to_owned()]).is_err());
    }

    #[test]
    fn only_changed_fields_are_patched() {
        let without_images = NodeStatus {
            phase: Some("x".to_owned()),
            ..NodeStatus::default()
        };
        let known = NodeStatus {
            images: Some(vec![Default::default()]),
            ..without_images.clone()
        };
        let wanted = NodeStatus {
            images: Some(Vec::new()),
            ..known.clone()
        };
        assert!(status_patch(&without_images, &wanted).is_none());
        assert!(status_patch(&known, &known.clone()).is_none());
        match status_patch(&known, &wanted) {
            Some(Patch::Strategic(patch)) => assert_eq!(patch, json!({"status": {"images": []}})),
            other => panic!("not a strategic patch: {other:?}"),
        }
    }

    #[test]
    fn a_second_address_stands_beside_the_first() {
        let of = |ips: &[&str]| -> NodeStatus {
            let addresses: Value = ips
                .iter()
                .map(|ip| json!({"type": "InternalIP", "address": ip}))
                .collect();
            serde_json::from_value(json!({"addresses": addresses})).expect("a status")
        };
        let patch = status_patch(&of(&["192.0.2.1"]), &of(&["192.0.2.1", "2001:db8::1"]));
        let Some(Patch::Strategic(patch)) = patch else {
            panic!("no strategic patch")
        };
        assert_eq!(
            patch["status"]["addresses"][2],
            json!({"$patch": "replace"})
        );
    }

    #[test]
    fn what_is_added_to_the_capacity_is_allocatable_until_it_is_taken_away() {
        let status = |capacity: Value, allocatable: Value| -> NodeStatus {
            serde_json::from_value(json!({"capacity": capacity, "allocatable": allocatable}))
                .expect("a status")
        };
        let known = status(
            json!({"cpu": "2", "a.io/new": "4"}),
            json!({"cpu": "1", "a.io/gone": "1"}),
        );
        let mut wanted = status(json!({"cpu": "2"}), json!({"cpu": "1"}));
        keep_others_resources(&known, &mut wanted);
        let Some(Patch::Strategic(patch)) = status_patch(&known, &wanted) else {
            panic!("no strategic patch")
        };
        assert_eq!(
            patch,
            json!({"status": {"allocatable": {"cpu": "1", "a.io/new": "4", "a.io/gone": null}}})
        );
    }
}
