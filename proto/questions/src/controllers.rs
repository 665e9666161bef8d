//! The controllers reply from what the question holds, so they need no caches for it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug, Serialize, Deserialize)]
pub enum Question {
    /// One round of each workload's controller. The reply has a [`Step`] for each.
    Reconcile(Vec<Workload>),
    /// How long pods stay under NoExecute taints. The reply has seconds for each, and null for
    /// ever.
    Tolerate { pods: Vec<Value>, taints: Value },
    /// Which of these objects the garbage collector deletes once those with the given UIDs are
    /// gone. The reply is their UIDs.
    Collect {
        objects: Vec<Value>,
        deleted: Vec<String>,
    },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Workload {
    /// A Deployment, ReplicaSet, ReplicationController, StatefulSet, DaemonSet or Job, with its
    /// `kind`.
    pub owner: Value,
    /// The ReplicaSets or ControllerRevisions that it controls.
    pub parts: Vec<Value>,
    /// Its pods, or those of its ReplicaSets.
    pub pods: Vec<Value>,
    /// For a DaemonSet, all nodes.
    pub nodes: Vec<Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Step {
    /// All ReplicaSets, if any has changed.
    pub parts: Option<Vec<Value>>,
    /// Pods, after the PersistentVolumeClaims that they need. A claim may exist already.
    pub create: Vec<Value>,
    /// Names of pods.
    pub delete: Vec<String>,
    /// Why a Job fails.
    pub failure: Option<String>,
}
