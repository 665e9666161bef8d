//! The workloads that a plan has touched, as the controllers are shown them.

use apiserver_cache::Entry;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::meta;
use keelson_questions::controllers::Workload;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::admission::Rejection;
use crate::objects::{NODES, PODS, REPLICA_SETS, Ref, group_and_kind, is_leaving, is_ready};
use crate::view::{View, parsed};

#[derive(Default)]
pub struct Tracked {
    pub workload: Workload,
    /// Its controller has something to sync.
    pub is_due: bool,
    /// It has more to do than to replace pods, so each pod that becomes ready is news.
    pub is_rolling: bool,
    /// The plan's file has changed it, or its configuration.
    pub is_applied: bool,
    /// The rejection that the workload met in the last round, if any.
    pub rejection: Option<Rejection>,
    pub failure: Option<String>,
    /// Pods on a lost node for which none has been created.
    pub unreplaced: Vec<Ref>,
    /// Preempted pods for which none has been created. A new pod stands for one of these before it
    /// does for a lost one.
    pub preempted: usize,
}

/// What planners read of a pod. Reading only this much is several times faster than reading all.
#[derive(Serialize, Deserialize)]
struct Outline {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

macro_rules! fields {
    ($name:ident: $($field:ident),*) => {
        #[derive(Default, Serialize, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        struct $name {
            $(#[serde(skip_serializing_if = "Value::is_null")] $field: Value,)*
        }
    };
}

fields!(Metadata: name, namespace, uid, labels, annotations, owner_references, finalizers, creation_timestamp, deletion_timestamp);
fields!(Spec: node_name, affinity);
fields!(Status: phase, conditions, start_time, container_statuses);

fn outline(entry: &Entry) -> Option<Value> {
    let mut pod =
        serde_json::to_value(serde_json::from_slice::<Outline>(&entry.to_json()).ok()?).ok()?;
    // They are large, and tell only why a pod is not ready.
    if is_ready(&pod) {
        pod.object("status").remove_field("containerStatuses");
    }
    Some(pod)
}

pub fn is_workload(object: &Value) -> bool {
    matches!(
        group_and_kind(object),
        (
            "apps",
            "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet"
        ) | ("batch", "Job")
            | ("", "ReplicationController")
    )
}

/// The workload whose controller decides about a pod or a ReplicaSet.
pub fn owner_of(view: &View, object: &Value) -> Option<Value> {
    let owner = view
        .controller_outline(object)
        .filter(|owner| is_workload(owner) && !is_leaving(owner))?;
    let above = (meta::kind(&owner) == "ReplicaSet")
        .then(|| owner_of(view, &owner))
        .flatten();
    Some(above.unwrap_or(owner))
}

impl Tracked {
    pub fn read(view: &View, owner: Value) -> Tracked {
        let kind = meta::kind(&owner);
        let parts = match kind {
            "Deployment" => view.parts(REPLICA_SETS, &owner),
            "StatefulSet" | "DaemonSet" => view.parts(("apps", "controllerrevisions"), &owner),
            _ => Vec::new(),
        };
        let parts = view.memory.keep(parsed(&parts));
        let parents = if kind == "Deployment" {
            &parts[..]
        } else {
            std::slice::from_ref(&owner)
        };
        let pods = parents.iter().flat_map(|parent| view.parts(PODS, parent));
        // A Job's failure policy reads the containers' statuses. Other pods that are leaving will
        // have gone.
        let pods = match kind {
            "Job" => view.memory.keep(pods.filter_map(|pod| pod.value().ok())),
            _ => view.memory.keep(
                pods.filter_map(|pod| outline(&pod))
                    .filter(|pod| !is_leaving(pod)),
            ),
        };
        let nodes = (kind == "DaemonSet")
            .then(|| view.outlines(NODES, ""))
            .into_iter()
            .flatten();
        let nodes = view.memory.keep(
            nodes.map(|node| json!({ "metadata": node.sub("metadata"), "spec": node.sub("spec") })),
        );
        let is_rolling = matches!(kind, "StatefulSet" | "DaemonSet");
        Tracked {
            workload: Workload {
                owner,
                parts,
                pods,
                nodes,
            },
            is_due: true,
            is_rolling,
            ..Tracked::default()
        }
    }

    pub fn pod(&mut self, name: &str) -> Option<&mut Value> {
        self.workload
            .pods
            .iter_mut()
            .find(|pod| meta::name(pod) == name)
    }

    pub fn add(&mut self, pod: Value) {
        self.workload.pods.push(pod);
        match self.preempted.checked_sub(1) {
            Some(fewer) => self.preempted = fewer,
            None => drop(self.unreplaced.pop()),
        }
    }

    pub fn forget(&mut self, name: &str) {
        self.workload.pods.retain(|pod| meta::name(pod) != name);
    }
}
