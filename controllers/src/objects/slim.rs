//! A pod as controllers keep it: the fields that one of them reads, under their names in the API.
//!
//! The whole type takes some 25 kB for an ordinary pod, and pods are most of what this process
//! holds. A slim pod can be patched and deleted; pods are made as `podcontrol::NewPod`.

use std::collections::VecDeque;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ContainerPort, NodeAffinity, PodExtendedResourceClaimStatus, PodIP, PodResourceClaim,
    PodResourceClaimStatus, Toleration, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use keelson_client::resource_claims::Reference;
use keelson_objects::meta::TRACEPARENT;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Conditions that every pod has and that only a Job's failure policy may ask for.
const STEPS: [&str; 4] = [
    "PodScheduled",
    "PodReadyToStartContainers",
    "Initialized",
    "ContainersReady",
];

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub struct Pod {
    #[serde(deserialize_with = "keelson_client::slim_metadata")]
    pub metadata: ObjectMeta,
    pub spec: Option<PodSpec>,
    pub status: Option<PodStatus>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct PodSpec {
    pub node_name: Option<String>,
    pub hostname: Option<String>,
    pub subdomain: Option<String>,
    pub termination_grace_period_seconds: Option<i64>,
    /// The cache keeps the affinity only until the pod has a node.
    pub affinity: Option<Box<Affinity>>,
    pub tolerations: Option<Arc<[Toleration]>>,
    pub containers: Vec<Container>,
    pub init_containers: Option<Vec<Container>>,
    pub resources: Resources,
    /// The cache keeps only the volumes that are backed by a PersistentVolumeClaim.
    pub volumes: Option<Vec<Volume>>,
    pub resource_claims: Option<Box<[PodResourceClaim]>>,
}

impl PodSpec {
    /// The containers that run as long as the pod: the regular ones, then sidecars.
    pub fn lasting_containers(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().chain(self.sidecars())
    }

    pub fn sidecars(&self) -> impl Iterator<Item = &Container> {
        self.init_containers
            .iter()
            .flatten()
            .filter(|one| one.restart_policy.as_deref() == Some("Always"))
    }
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Affinity {
    pub node_affinity: Option<NodeAffinity>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    pub name: String,
    pub ports: Option<Vec<ContainerPort>>,
    pub resources: Resources,
    pub restart_policy: Option<String>,
}

/// Names with their quantities. The smallest map has room for eleven.
type Amounts = Box<[(Box<str>, Box<str>)]>;

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
pub struct Resources {
    #[serde(default, deserialize_with = "amounts")]
    requests: Amounts,
}

impl Resources {
    pub fn request(&self, resource: &str) -> Option<&str> {
        self.requests
            .iter()
            .find(|(name, _)| **name == *resource)
            .map(|(_, amount)| &**amount)
    }
}

fn amounts<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Amounts, D::Error> {
    let map = Option::<std::collections::BTreeMap<_, _>>::deserialize(deserializer)?;
    Ok(map.unwrap_or_default().into_iter().collect())
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct PodStatus {
    pub phase: Option<String>,
    pub reason: Option<String>,
    pub start_time: Option<Time>,
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pub pod_ips: Option<Vec<PodIP>>,
    /// The cache keeps the conditions in [`STEPS`] only once the pod fails or is deleted.
    pub conditions: Option<Vec<PodCondition>>,
    pub container_statuses: Option<Vec<ContainerStatus>>,
    pub init_container_statuses: Option<Vec<ContainerStatus>>,
    pub resource_claim_statuses: Option<Box<[PodResourceClaimStatus]>>,
    pub extended_resource_claim_status: Option<Box<PodExtendedResourceClaimStatus>>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct PodCondition {
    #[serde(rename = "type")]
    pub type_: String,
    pub status: String,
    pub reason: Option<String>,
    pub last_transition_time: Option<Time>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStatus {
    pub name: String,
    pub restart_count: i32,
    pub state: Option<ContainerState>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
pub struct ContainerState {
    pub terminated: Option<ContainerStateTerminated>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStateTerminated {
    pub exit_code: i32,
    pub finished_at: Option<Time>,
}

impl Pod {
    /// Its `spec.resourceClaims`.
    pub fn claim_entries(&self) -> &[PodResourceClaim] {
        self.spec
            .as_ref()
            .and_then(|spec| spec.resource_claims.as_deref())
            .unwrap_or_default()
    }

    /// The same, each with the ResourceClaim that it stands for.
    pub fn claim_references(&self) -> impl Iterator<Item = (&PodResourceClaim, Reference)> {
        let statuses = self
            .status
            .as_ref()
            .and_then(|status| status.resource_claim_statuses.as_deref());
        self.claim_entries()
            .iter()
            .map(move |entry| (entry, Reference::of(entry, statuses.unwrap_or_default())))
    }

    /// Returns the names of its ResourceClaims, with the one that the scheduler has created for its
    /// extended resources.
    pub fn claim_names(&self) -> impl Iterator<Item = String> {
        let extended = self
            .status
            .as_ref()
            .and_then(|status| status.extended_resource_claim_status.as_ref());
        let own = self
            .claim_references()
            .filter_map(|(_, reference)| reference.name().map(str::to_owned));
        own.chain(extended.map(|status| status.resource_claim_name.clone()))
    }

    /// Makes it fit for the cache. A list that was read has room for four.
    pub fn trim(&mut self) {
        fit(&mut self.metadata.owner_references);
        // No controller continues the trace of a pod, and most pods have no other annotation.
        self.metadata
            .annotations
            .take_if(|all| all.remove(TRACEPARENT).is_some() && all.is_empty());
        if let Some(spec) = &mut self.spec {
            if let Some(volumes) = &mut spec.volumes {
                volumes.retain(|volume| {
                    volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
                });
            }
            if spec.node_name.as_ref().is_some_and(|name| !name.is_empty()) {
                spec.affinity = None;
            }
            spec.containers
                .iter_mut()
                .for_each(|container| fit(&mut container.ports));
            spec.containers.shrink_to_fit();
            fit(&mut spec.init_containers);
            fit(&mut spec.volumes);
            spec.tolerations.iter_mut().for_each(share);
        }
        if let Some(status) = &mut self.status {
            if status.phase.as_deref() != Some("Failed")
                && self.metadata.deletion_timestamp.is_none()
                && let Some(conditions) = &mut status.conditions
            {
                conditions.retain(|condition| !STEPS.contains(&condition.type_.as_str()));
            }
            fit(&mut status.container_statuses);
            fit(&mut status.init_container_statuses);
            fit(&mut status.conditions);
            fit(&mut status.pod_ips);
        }
    }
}

/// Nearly all pods tolerate what admission gave them, or what their DaemonSet did.
fn share(tolerations: &mut Arc<[Toleration]>) {
    const KEPT: usize = 16;
    static RECENT: Mutex<VecDeque<Arc<[Toleration]>>> = Mutex::new(VecDeque::new());
    let mut recent = RECENT.lock();
    if let Some(same) = recent.iter().find(|known| *known == tolerations) {
        return tolerations.clone_from(same);
    }
    recent.push_front(tolerations.clone());
    recent.truncate(KEPT);
}

fn fit<Item>(list: &mut Option<Vec<Item>>) {
    list.iter_mut().for_each(Vec::shrink_to_fit);
}

impl Resource for Pod {
    const API_VERSION: &'static str = "v1";
    const GROUP: &'static str = "";
    const KIND: &'static str = "Pod";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "pods";
    type Scope = NamespaceResourceScope;
}

impl Metadata for Pod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The client asks it of every kind.
impl Serialize for Pod {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom(
            "a slim pod would lose fields if it were written whole: patch it",
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_that_a_job_may_count_as_failed_keeps_all_conditions() {
        let conditions = ["Initialized", "Ready", "DisruptionTarget"]
            .map(|kind| json!({ "type": kind, "status": "True" }));
        for (phase, deleted, kept) in [
            ("Running", None, 2),
            ("Failed", None, 3),
            ("Running", Some("2026-01-01T00:00:00Z"), 3),
        ] {
            let pod = json!({ "metadata": { "deletionTimestamp": deleted }, "status": { "phase": phase, "conditions": conditions } });
            let mut pod: Pod = serde_json::from_value(pod).expect("a pod");
            pod.trim();
            assert_eq!(
                pod.status
                    .and_then(|status| status.conditions)
                    .map(|all| all.len()),
                Some(kept),
                "{phase}"
            );
        }
    }
}
