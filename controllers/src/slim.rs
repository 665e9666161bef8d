//! A pod as controllers keep it: the fields that one of them reads, under their names in the API.
//!
//! The whole type takes some 25 kB for an ordinary pod, and pods are most of what this process holds. A slim pod can be patched and
//! deleted; pods are made as `podcontrol::NewPod`.

use k8s_openapi::api::core::v1::{ContainerPort, NodeAffinity, PodIP, Toleration, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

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
    /// In the cache, only until the pod has its node.
    pub affinity: Option<Box<Affinity>>,
    pub tolerations: Option<Vec<Toleration>>,
    pub containers: Vec<Container>,
    pub init_containers: Option<Vec<Container>>,
    pub resources: Resources,
    /// In the cache, only those with a claim behind them.
    pub volumes: Option<Vec<Volume>>,
}

impl PodSpec {
    /// The containers that run as long as the pod: the regular ones, then sidecars.
    pub fn lasting_containers(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().chain(self.sidecars())
    }

    pub fn sidecars(&self) -> impl Iterator<Item = &Container> {
        self.init_containers.iter().flatten().filter(|one| one.restart_policy.as_deref() == Some("Always"))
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
        self.requests.iter().find(|(name, _)| **name == *resource).map(|(_, amount)| &**amount)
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
    pub conditions: Option<Vec<PodCondition>>,
    pub container_statuses: Option<Vec<ContainerStatus>>,
    pub init_container_statuses: Option<Vec<ContainerStatus>>,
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
    /// Makes it fit for the cache. A list that was read has room for four.
    pub fn trim(&mut self) {
        fit(&mut self.metadata.owner_references);
        if let Some(spec) = &mut self.spec {
            if let Some(volumes) = &mut spec.volumes {
                volumes.retain(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
            }
            if spec.node_name.as_ref().is_some_and(|name| !name.is_empty()) {
                spec.affinity = None;
            }
            spec.containers.iter_mut().for_each(|container| fit(&mut container.ports));
            spec.containers.shrink_to_fit();
            fit(&mut spec.init_containers);
            fit(&mut spec.volumes);
            fit(&mut spec.tolerations);
        }
        if let Some(status) = &mut self.status {
            fit(&mut status.container_statuses);
            fit(&mut status.init_container_statuses);
            fit(&mut status.conditions);
            fit(&mut status.pod_ips);
        }
    }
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
        Err(serde::ser::Error::custom("a slim pod would lose fields if it were written whole: patch it"))
    }
}
