//! What the objects say about a volume's standby. Times are seconds since the epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use keelson_objects::meta;
use keelson_objects::storage::{directories, moves};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A label of the volume: the node in its [`Pair`], which may therefore watch it.
pub const NODE: &str = "keelson.dev/standby-node";
pub const PAIR: &str = "keelson.dev/standby-pair";
/// On a volume: why the scheduler has found no node for its standby.
pub const UNPLACED: &str = "keelson.dev/standby-unplaced";
/// On a volume: its [`Report`]. The standby may write this and nothing else, and no other node may write it.
pub const REPORT: &str = "keelson.dev/standby-report";
pub const FAILOVER: &str = "keelson.dev/failover";
pub const ABANDONED: &str = "keelson.dev/failover-abandoned";
pub const SUPERSEDED: &str = "keelson.dev/superseded";
/// The annotations that must not pass to a copy of the volume.
pub const ANNOTATIONS: [&str; 6] = [PAIR, UNPLACED, REPORT, FAILOVER, ABANDONED, SUPERSEDED];
/// On a VolumeSnapshotContent: a [`SetAside`]. It is also a label, with `true`, of its VolumeSnapshot.
pub const SET_ASIDE: &str = "keelson.dev/set-aside";
/// The annotation of a node whose agent keeps and updates standbys.
pub const CAPABLE: &str = "keelson.dev/keeps-standbys";
/// The most volumes that a group may have.
pub const MAX_MEMBERS: usize = 32;
/// A copy counts as current up to this age. Only a change between that and being behind is written to the API.
pub const CURRENT_WITHIN: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pair {
    /// A random value. The primary shows it to the standby, which cannot tell by itself that a certificate has been revoked.
    pub id: String,
    /// The standby.
    pub node: String,
    /// The names of the group's volumes, sorted.
    pub members: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// The generation that the volumes get. No two attempts have the same.
    pub generation: u64,
    /// It is `None` if a person has accepted any loss.
    pub max_loss: Option<Duration>,
    /// Only the leader's counts.
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    Marked,
    Stopped,
    Committed(Loss),
}

/// What a failover loses.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Loss {
    /// The copy has all that was written before this time.
    pub since: i64,
    pub at_most: Option<Duration>,
}

/// The last failover that did not happen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Abandoned {
    pub generation: u64,
    pub why: String,
}

/// A failover has left an image on `node`, for which no VolumeSnapshot has been created yet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Superseded {
    pub node: String,
    pub generation: u64,
}

/// Tells an old primary that its image of this volume is the snapshot, since the volume has gone `to` another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SetAside {
    pub volume: String,
    pub uid: String,
    pub capacity: u64,
    pub to: String,
    pub generation: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub freshness: Freshness,
    /// Only the leader has one.
    pub verdict: Option<Verdict>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Freshness {
    /// The standby has no whole copy yet.
    Missing,
    Current,
    Behind {
        since: i64,
    },
    /// The standby has the volume itself, of a later generation: the objects were restored from before a failover.
    Ahead,
}

/// The standby's response to the [`Failover`] with this generation and limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    pub generation: u64,
    pub max_loss: Option<Duration>,
    pub outcome: Result<Loss, String>,
}

/// A PersistentVolume. An annotation that cannot be parsed counts as absent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Volume {
    pub name: String,
    pub uid: String,
    /// The primary.
    pub node: String,
    pub moves: moves::State,
    pub pair: Option<Pair>,
    pub report: Option<Report>,
    pub failover: Option<Failover>,
    pub abandoned: Option<Abandoned>,
    pub superseded: Option<Superseded>,
}

type Map = Option<BTreeMap<String, String>>;

/// Returns the annotation with this key, which is JSON text.
pub fn annotation<T: DeserializeOwned>(annotations: &Map, key: &str) -> Option<T> {
    serde_json::from_str(annotations.as_ref()?.get(key)?).ok()
}

impl Volume {
    pub fn new(name: Option<&str>, uid: Option<&str>, node: Option<&str>, annotations: &Map) -> Volume {
        let [name, uid, node] = [name, uid, node].map(|text| text.unwrap_or_default().to_owned());
        let is_valid = |pair: &Pair| {
            pair.members.len() <= MAX_MEMBERS
                && pair.members.is_sorted_by(|one, next| one < next)
                && pair.members.contains(&name)
        };
        Volume {
            moves: moves::State::of(annotations),
            pair: annotation(annotations, PAIR).filter(is_valid),
            report: annotation(annotations, REPORT),
            failover: annotation(annotations, FAILOVER),
            abandoned: annotation(annotations, ABANDONED),
            superseded: annotation(annotations, SUPERSEDED),
            name,
            uid,
            node,
        }
    }

    pub fn of_value(volume: &Value) -> Volume {
        let annotations = Map::deserialize(&volume["metadata"]["annotations"]).unwrap_or_default();
        let node = meta::label(volume, directories::NODE);
        Volume::new(Some(meta::name(volume)), Some(meta::uid(volume)), node, &annotations)
    }

    /// Returns the generation of the valid copy, which grows with each move and each failover.
    pub fn generation(&self) -> u64 {
        self.moves.generation()
    }

    /// Returns the generation up to which all failovers have either happened or been abandoned.
    pub fn settled_generation(&self) -> u64 {
        self.generation().max(self.abandoned.as_ref().map_or(0, |abandoned| abandoned.generation))
    }

    pub fn standby(&self) -> Option<&str> {
        self.pair.as_ref().map(|pair| pair.node.as_str())
    }

    /// Returns the names of the group's volumes, and none for a volume without a standby.
    pub fn members(&self) -> &[String] {
        self.pair.as_ref().map_or(&[], |pair| &pair.members)
    }

    pub fn is_leader(&self) -> bool {
        self.members().first() == Some(&self.name)
    }

    pub fn freshness(&self) -> Freshness {
        self.report.as_ref().map_or(Freshness::Missing, |report| report.freshness)
    }

    /// Returns the volume as it is after a move or a failover. If it goes to its standby, the two nodes change places.
    pub fn switched(&self, to: &str, arrival: moves::Arrival) -> Volume {
        let mut after = self.clone();
        if let Some(pair) = after.pair.as_mut().filter(|pair| pair.node == to) {
            pair.node.clone_from(&self.node);
            after.report = None;
        }
        if after.failover.take().is_some() {
            after.superseded = Some(Superseded { node: self.node.clone(), generation: arrival.generation });
        }
        Volume { node: to.to_owned(), moves: moves::State { arrival: Some(arrival), ..Default::default() }, ..after }
    }
}

/// Returns the pair if these are all of its members, in their order, and they agree on it and on their primary.
pub fn common_pair(group: &[Volume]) -> Option<&Pair> {
    let leader = group.first()?;
    let agrees = |member: &Volume| member.pair == leader.pair && member.node == leader.node;
    let is_whole = group.iter().map(|member| &member.name).eq(leader.members()) && group.iter().all(agrees);
    leader.pair.as_ref().filter(|pair| is_whole && pair.node != leader.node)
}

/// Returns a generation that no member has had. The time, in microseconds, also puts it above those that a restore has forgotten.
pub fn next_generation(group: &[Volume], now: u64) -> u64 {
    group.iter().map(|member| member.settled_generation().saturating_add(1)).fold(now, u64::max)
}
