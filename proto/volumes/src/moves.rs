//! How a local volume moves to another node.
//!
//! The state is in annotations of the PersistentVolume, and each step is a conditional write to
//! that one object:
//!
//! 1. Somebody sets [`REQUEST`]. The scheduler chooses a node that fits the volume's pods, and
//!    writes a [`Move`].
//! 2. The source's agent copies the data while the pods run, and reports [`Stage::Ready`].
//! 3. The controller sets [`Move::stopping_since`]. The pods are evicted, and the scheduler holds
//!    their successors back.
//! 4. The agent copies the rest. When the target has verified and synced its copy, the agent
//!    renames its own and reports [`Report::Left`].
//! 5. The controller points the volume to the target, with an [`Arrival`]. The target's agent gives
//!    its copy the volume's name.
//!
//! The rename in step 4 is the commit. Before it, a move can be given up at any time. After it, no
//! node has a directory under the volume's name until step 5, so two copies are never in use. The
//! renamed directory is retired, and an empty one stays behind. By its name the agent reports
//! `Left` again if the objects are restored from before the move.

use keelson_objects::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::reader::Reader;
use crate::storage::{PROVISIONED_BY, directories};
use crate::table::Phase;

/// Asks for a move. Its value is a node's name, [`ANY_NODE`], [`FOR_DRAIN`] or [`TO_STANDBY`].
/// Removing it cancels the move.
pub const REQUEST: &str = "keelson.dev/move-to";
pub const ANY_NODE: &str = "*";
/// Requests a move to any node, for as long as the present node is cordoned. The controller leaves
/// the evictions to the drain: `kubectl drain` evicts by name, and would hit a StatefulSet's new
/// pod too.
pub const FOR_DRAIN: &str = "*drain";
/// Asks for the standby, if all of the volume's pods would start there and no other volume has to
/// follow. A node that is about to stop may ask for this itself.
pub const TO_STANDBY: &str = "*standby";
pub const MOVE: &str = "keelson.dev/move";
pub const REPORT: &str = "keelson.dev/move-report";
pub const FAILURE: &str = "keelson.dev/move-failure";
pub const ARRIVAL: &str = "keelson.dev/move-arrival";
/// The annotations that must not pass to a copy of the volume.
pub const ANNOTATIONS: [&str; 5] = [REQUEST, MOVE, REPORT, FAILURE, ARRIVAL];
/// With `true` on a node or a pod, an eviction from a cordoned node takes the pod's volumes along.
pub const ON_DRAIN: &str = "keelson.dev/move-on-drain";
/// The annotation of a node whose agent sends and receives volumes.
pub const CAPABLE: &str = "keelson.dev/copies-volumes";

/// A move whose target is chosen. Times are seconds since the epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// A random token that the source presents to the target, because the target cannot tell by
    /// itself that a certificate was revoked.
    pub id: String,
    pub to: String,
    pub stopping_since: Option<i64>,
}

/// What the source's agent reports.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Report {
    Progress {
        id: String,
        stage: Stage,
    },
    /// The source has given up its copy, and the one with this generation on `to` is the valid one.
    Left {
        to: String,
        generation: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// The bytes sent and to send. Data that changes meanwhile is sent again, so `sent` can exceed
    /// `total`.
    Copying {
        sent: u64,
        total: u64,
    },
    /// The target lacks only the latest changes.
    Ready,
    Retrying(String),
    Failed(String),
}

/// Why the last move did not happen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    pub message: String,
    pub at: i64,
    /// False if the scheduler found no target node.
    pub had_begun: bool,
}

/// The last move that has happened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Arrival {
    /// Identifies the valid copy, and grows with each move.
    pub generation: u64,
    pub at: i64,
}

/// All that a volume's annotations say about moves.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub request: Option<String>,
    pub current: Option<Move>,
    pub report: Option<Report>,
    pub failure: Option<Failure>,
    pub arrival: Option<Arrival>,
}

impl State {
    pub(crate) fn read(reader: &mut Reader<'_>) -> State {
        State {
            request: reader.text(REQUEST),
            current: reader.json(MOVE),
            report: reader.json(REPORT),
            failure: reader.json(FAILURE),
            arrival: reader.json(ARRIVAL),
        }
    }

    /// Returns `None` unless a move is requested or under way.
    pub fn phase(&self) -> Option<Phase> {
        match &self.current {
            _ if self.left_for().is_some() => Some(Phase::Commit),
            Some(Move {
                stopping_since: Some(_),
                ..
            }) => Some(Phase::StopPods),
            Some(_) => Some(Phase::Prepare),
            None => self.request.as_ref().map(|_| Phase::Requested),
        }
    }

    /// Returns the node that the request names, if it names one.
    pub fn requested_node(&self) -> Option<&str> {
        self.request
            .as_deref()
            .filter(|request| ![ANY_NODE, FOR_DRAIN, TO_STANDBY].contains(request))
    }

    /// Returns the generation of the valid copy, which is 0 for a volume that has never moved.
    pub fn generation(&self) -> u64 {
        self.arrival
            .as_ref()
            .map_or(0, |arrival| arrival.generation)
    }

    /// Returns what the source has reported about the current move.
    pub fn stage(&self) -> Option<&Stage> {
        match self.report.as_ref()? {
            Report::Progress { id, stage } if *id == self.current.as_ref()?.id => Some(stage),
            _ => None,
        }
    }

    /// Returns the node to which the data has gone, while the volume still names the source.
    pub fn left_for(&self) -> Option<&str> {
        match self.report.as_ref()? {
            Report::Left { to, .. } => Some(to),
            Report::Progress { .. } => None,
        }
    }

    /// Returns true while no new pod should get the volume.
    pub fn holds_pods(&self) -> bool {
        matches!(self.phase(), Some(Phase::StopPods | Phase::Commit))
    }

    /// Returns true if the move waits only for the volume's pods to end.
    pub fn awaits_eviction(&self) -> bool {
        self.holds_pods() && self.stage() == Some(&Stage::Ready)
    }

    /// Says in a few words how far a requested move has come.
    pub fn progress(&self) -> String {
        if let Some(to) = self.left_for() {
            return format!("being handed over to {to}");
        }
        let Some(Move { to, .. }) = &self.current else {
            return "waiting for its turn".to_owned();
        };
        match self.stage() {
            None => format!("waiting for its node to copy it to {to}"),
            Some(Stage::Copying { sent, total }) => {
                format!("copying to {to}, {} of {} MiB", sent >> 20, total >> 20)
            }
            Some(Stage::Ready) => {
                format!("copied to {to}; the rest follows when its pods have ended")
            }
            Some(Stage::Retrying(why) | Stage::Failed(why)) => {
                format!("the copy to {to} has failed: {why}")
            }
        }
    }
}

/// Returns the annotations that end a move, with its failure if it has one.
pub fn ended(failure: Option<Failure>) -> Value {
    json!({REQUEST: null, MOVE: null, REPORT: null, FAILURE: failure})
}

/// Returns true if the volume is a directory of the built-in provisioner on this node.
pub fn is_directory_on(volume: &Value, node: &str) -> bool {
    meta::annotation(volume, PROVISIONED_BY) == Some(directories::PROVISIONER)
        && meta::label(volume, directories::NODE) == Some(node)
}

/// Returns true if the pod, or else its node, has [`ON_DRAIN`].
pub fn is_wanted_on_drain(pod: &Value, node: &Value) -> bool {
    meta::annotation(pod, ON_DRAIN).or(meta::annotation(node, ON_DRAIN)) == Some("true")
}
