//! The scheduler replies from a snapshot of its own caches.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::PodKey;

/// Upstream's reason for a pod whose claim is still waiting for its volume.
pub const UNBOUND_CLAIMS: &str = "pod has unbound immediate PersistentVolumeClaims";

#[derive(Debug, Serialize, Deserialize)]
pub enum Question {
    /// What each node has against a pod that waits. The reply is [`Verdicts`].
    Unfit(PodKey),
    /// Applies changes to the simulation, and decides for the pods that wait in it. The reply is a
    /// list of [`Decision`].
    Simulate {
        /// It begins with a new snapshot, which replaces any other.
        begins: bool,
        changes: Vec<Change>,
    },
    /// Frees the simulation.
    End,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Change {
    /// A whole object with its `kind`. Kinds that the scheduler does not read are ignored. A pod
    /// without a node waits for one.
    Put(Value),
    Remove {
        kind: String,
        namespace: String,
        name: String,
    },
}

/// Sent when a pod gets a node, and when the reason changes for which it gets none.
#[derive(Debug, Serialize, Deserialize)]
pub struct Decision {
    pub pod: PodKey,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Placed {
        node: String,
        /// Other nodes with the same score, among which the real decision is random.
        equals: usize,
        /// They are gone from the simulation.
        victims: Vec<PodKey>,
    },
    /// With the message of the pod's condition.
    Unfit(String),
    /// Somebody else has a say, and this is who.
    Unknown(String),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Verdicts {
    /// The nodes that come closest. Empty if the pod fits now, or waits no more, or lacks something
    /// on any node.
    pub nodes: Vec<Verdict>,
    /// Nodes beside these.
    pub omitted: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Verdict {
    pub node: String,
    /// What the first filter that rejects it has found, with the figures.
    pub reason: String,
    /// What would have to change for that filter.
    pub change: String,
}
