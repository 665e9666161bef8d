//! A pod as the scheduler reads it from the API: only the fields that filters, scores and the queue
//! look at.
//!
//! The full type is several kilobytes before its first string; a cluster's pods are many.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Affinity, ContainerPort, ObjectReference, PersistentVolumeClaimVolumeSource, PodCondition,
    PodResourceClaim, PodResourceClaimStatus, PodSchedulingGate, ResourceRequirements, Toleration,
    TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use keelson_client::resource_claims::Reference;
use keelson_client::{Cached, ObjectKey, Resource, key_of};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Resources;
use super::labels::{self, Labels};
use super::resources::pod_requests;
use crate::profile::{DEFAULT_NAME, Profiles};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "ReadPod")]
pub struct Pod {
    pub metadata: ObjectMeta,
    pub spec: PodSpec,
    pub status: PodStatus,
    /// Its `spec.resourceClaims`, until it has its node.
    pub(super) resource_claims: Box<[Reference]>,
    /// What [`Pod::requests`] returns. A bound pod in the cache keeps these sums instead of its
    /// containers' resources.
    summed: Option<[Resources; 2]>,
    /// What [`Pod::labels`] returns. A pod in the scheduler's cache keeps its labels here instead
    /// of in `metadata`.
    shared_labels: Option<Arc<Labels>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReadPod {
    #[serde(deserialize_with = "keelson_client::slim_metadata")]
    metadata: ObjectMeta,
    spec: ReadSpec,
    status: ReadStatus,
}

impl From<ReadPod> for Pod {
    fn from(
        ReadPod {
            metadata,
            spec,
            status,
        }: ReadPod,
    ) -> Pod {
        let ((spec, claims), (status, statuses)) = (spec.split(), status.split());
        let is_bound = spec.node_name.as_ref().is_some_and(|name| !name.is_empty());
        let resource_claims = claims
            .iter()
            .filter(|_| !is_bound)
            .map(|it| Reference::of(it, &statuses))
            .collect();
        Pod {
            metadata,
            spec,
            status,
            resource_claims,
            ..Pod::default()
        }
    }
}

/// Declares a part of a pod, and a reader of that part with its list of claims, which is not kept.
/// serde's `flatten` would copy every pod before it is read.
macro_rules! with_claims {
    ($reader:ident reads $claims:ident: $claim:ty; pub struct $part:ident { $($(#[$doc:meta])* pub $field:ident: $type:ty,)* }) => {
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub struct $part { $($(#[$doc])* pub $field: $type,)* }

        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct $reader { $($field: $type,)* $claims: Option<Vec<$claim>> }

        impl $reader {
            fn split(self) -> ($part, Vec<$claim>) {
                ($part { $($field: self.$field,)* }, self.$claims.unwrap_or_default())
            }
        }
    };
}

with_claims! {
    ReadSpec reads resource_claims: PodResourceClaim;
    pub struct PodSpec {
        pub node_name: Option<String>,
        pub scheduler_name: Option<String>,
        pub priority: Option<i32>,
        pub preemption_policy: Option<String>,
        pub node_selector: Option<BTreeMap<String, String>>,
        pub affinity: Option<Box<Affinity>>,
        pub tolerations: Option<Vec<Toleration>>,
        pub topology_spread_constraints: Option<Vec<TopologySpreadConstraint>>,
        pub scheduling_gates: Option<Vec<PodSchedulingGate>>,
        pub containers: Vec<Container>,
        pub init_containers: Option<Vec<Container>>,
        pub overhead: Option<BTreeMap<String, Quantity>>,
        pub resources: Option<ResourceRequirements>,
        /// Once in the cache, only those with a claim behind them.
        pub volumes: Vec<Volume>,
    }
}

with_claims! {
    ReadStatus reads resource_claim_statuses: PodResourceClaimStatus;
    pub struct PodStatus {
        pub phase: Option<String>,
        pub conditions: Option<Vec<PodCondition>>,
        pub nominated_node_name: Option<String>,
        pub start_time: Option<Time>,
        /// Once in the cache, what they say stands in the spec.
        pub container_statuses: Option<Vec<ContainerStatus>>,
        pub init_container_statuses: Option<Vec<ContainerStatus>>,
        pub resources: Option<Box<ResourceRequirements>>,
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Volume {
    pub name: String,
    pub persistent_volume_claim: Option<PersistentVolumeClaimVolumeSource>,
    pub ephemeral: Option<IgnoredAny>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    /// Once in the cache, only a container that requests an extended resource has it.
    pub name: Option<String>,
    pub image: Option<String>,
    pub ports: Option<Vec<ContainerPort>>,
    pub resources: Option<ResourceRequirements>,
    pub restart_policy: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStatus {
    pub name: String,
    pub allocated_resources: Option<BTreeMap<String, Quantity>>,
}

impl Pod {
    pub fn resource() -> Resource {
        Resource::new("", "v1", "pods")
    }

    /// A reference to the pod, as events carry it.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: self.metadata.name.clone(),
            namespace: self.metadata.namespace.clone(),
            uid: self.metadata.uid.clone(),
            resource_version: self.metadata.resource_version.clone(),
            field_path: None,
        }
    }

    /// While a resize is not done, the pod takes what it has and what it asks for, whichever is
    /// more; only what it has where its node can never give it more (KEP-1287).
    fn count_resize(&mut self) {
        let conditions = self.status.conditions.as_deref().unwrap_or_default();
        let of_kind = |kind: &str| conditions.iter().find(|condition| condition.type_ == kind);
        let (pending, progress) = (of_kind("PodResizePending"), of_kind("PodResizeInProgress"));
        let is_vain =
            pending.is_some_and(|pending| pending.reason.as_deref() == Some("Infeasible"));
        if pending.is_none() && progress.is_none() {
            return;
        }
        let amount = |quantity: &Quantity| {
            quantity
                .0
                .parse::<keelson_formats::quantity::Quantity>()
                .unwrap_or_default()
        };
        let count = |requests: &mut BTreeMap<String, Quantity>, name: &String, given: &Quantity| {
            if is_vain
                || requests
                    .get(name)
                    .is_none_or(|asked| amount(asked) < amount(given))
            {
                requests.insert(name.clone(), given.clone());
            }
        };
        for status in [
            &self.status.container_statuses,
            &self.status.init_container_statuses,
        ]
        .into_iter()
        .flatten()
        .flatten()
        {
            let named = |container: &&mut Container| {
                container.name.as_deref() == Some(status.name.as_str())
            };
            let mut all = self
                .spec
                .containers
                .iter_mut()
                .chain(self.spec.init_containers.iter_mut().flatten());
            let Some(container) = all.find(named) else {
                continue;
            };
            let requests = container
                .resources
                .get_or_insert_default()
                .requests
                .get_or_insert_default();
            status
                .allocated_resources
                .iter()
                .flatten()
                .for_each(|(name, given)| count(requests, name, given));
        }
        if let Some(requests) = self
            .spec
            .resources
            .as_mut()
            .and_then(|whole| whole.requests.as_mut())
        {
            let given = self
                .status
                .resources
                .iter()
                .flat_map(|given| given.requests.iter().flatten());
            given.for_each(|(name, given)| count(requests, name, given));
        }
    }

    /// What it asks for, and the same with the floor that scores count.
    pub fn requests(&self) -> [Resources; 2] {
        self.summed
            .clone()
            .unwrap_or_else(|| [false, true].map(|floor| pod_requests(&self.spec, floor)))
    }

    pub(crate) fn share_labels(&mut self) {
        if let Some(labels) = self.metadata.labels.take() {
            self.shared_labels = Some(labels::share(labels));
        }
    }

    pub(super) fn labels(&self) -> &Labels {
        static NONE: Labels = Labels::new();
        self.metadata
            .labels
            .as_ref()
            .or(self.shared_labels.as_deref())
            .unwrap_or(&NONE)
    }

    /// A pod that waits for another scheduler does not, until it has its node.
    pub(crate) fn concerns(&self, profiles: &Profiles) -> bool {
        self.spec
            .node_name
            .as_ref()
            .is_some_and(|name| !name.is_empty())
            || profiles
                .get(self.spec.scheduler_name.as_deref().unwrap_or(DEFAULT_NAME))
                .is_some()
    }

    /// It takes nothing of its node any more.
    pub fn is_finished(&self) -> bool {
        matches!(self.status.phase.as_deref(), Some("Succeeded" | "Failed"))
    }
}

impl Cached for Pod {
    fn key(&self) -> ObjectKey {
        key_of(&self.metadata)
    }

    fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.metadata
            .resource_version
            .as_deref()
            .unwrap_or_default()
    }

    fn slim(&mut self) {
        self.count_resize();
        self.status.container_statuses = None;
        self.status.init_container_statuses = None;
        self.status.resources = None;
        for container in &mut self.spec.containers {
            let mut requests = container
                .resources
                .iter()
                .flat_map(|resources| resources.requests.iter().flatten());
            container
                .name
                .take_if(|_| !requests.any(|(resource, _)| resource.contains('/')));
        }
        self.spec.volumes.retain(|volume| {
            volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
        });
        self.spec.volumes.shrink_to_fit();
        // A list that was read has room for four.
        self.spec.containers.shrink_to_fit();
        self.metadata
            .owner_references
            .iter_mut()
            .for_each(Vec::shrink_to_fit);
        if self
            .spec
            .node_name
            .as_ref()
            .is_some_and(|name| !name.is_empty())
        {
            // These only matter until the pod has its node.
            self.metadata.annotations = None;
            self.spec.tolerations = None;
            self.spec.node_selector = None;
            self.spec.topology_spread_constraints = None;
            self.status.conditions = None;
            self.summed = Some(self.requests());
            for containers in self
                .spec
                .init_containers
                .iter_mut()
                .chain([&mut self.spec.containers])
            {
                containers.retain(|container| {
                    container
                        .ports
                        .iter()
                        .flatten()
                        .any(|port| port.host_port.is_some())
                });
                containers.shrink_to_fit();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_resize_counts_by_how_far_it_is() {
        let requested = |conditions: serde_json::Value, asked: &str| {
            let mut pod: Pod = serde_json::from_value(json!({
                "spec": {"containers": [{"name": "a", "resources": {"requests": {"cpu": asked}}}]},
                "status": {"conditions": conditions, "containerStatuses": [{"name": "a", "allocatedResources": {"cpu": "2"}}]},
            }))
            .expect("a pod");
            pod.slim();
            let resources = pod.spec.containers.remove(0).resources.expect("resources");
            resources.requests.expect("requests")["cpu"].0.clone()
        };
        let pending = |reason: &str| json!([{"type": "PodResizePending", "status": "True", "reason": reason}]);
        assert_eq!(requested(json!([]), "1"), "1");
        assert_eq!(requested(pending("Deferred"), "1"), "2");
        assert_eq!(requested(pending("Deferred"), "3"), "3");
        assert_eq!(requested(pending("Infeasible"), "300"), "2");
    }

    #[test]
    fn so_does_one_of_the_whole() {
        let mut pod: Pod = serde_json::from_value(json!({
            "spec": {"resources": {"requests": {"cpu": "1"}}},
            "status": {"conditions": [{"type": "PodResizeInProgress", "status": "True"}], "resources": {"requests": {"cpu": "2"}}},
        }))
        .expect("a pod");
        pod.slim();
        assert_eq!(pod.requests()[0].milli_cpu, 2000);
    }

    #[test]
    fn a_pod_of_another_scheduler_is_of_no_concern_until_it_is_bound() {
        let profiles = Profiles::new([crate::profile::Profile::named(DEFAULT_NAME)]);
        let specs = [
            json!({}),
            json!({"schedulerName": "other"}),
            json!({"schedulerName": "other", "nodeName": "n"}),
        ];
        let concerned = specs.map(|spec| crate::testing::pod("a", spec).pod.concerns(&profiles));
        assert_eq!(concerned, [true, false, true]);
    }
}
