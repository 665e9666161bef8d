//! How it is found that a volume's own copy is not its newest, and what the objects say about that.
//! [`crate::comparison`] decides.
//!
//! - The primary notes its copy's lineage in a [`Remembered`]. A disk that later shows less has
//!   gone back in time.
//! - A restore of the cluster takes that memory back too, and so does an older disk of the server.
//!   So the API server then asks all nodes for their [`Held`] copies, and keeps a [`Survey`] on
//!   each volume.
//!
//! Either way the volume is [`Outdated`](crate::State::Outdated), and all copies stay. A person who
//! accepts it gives it a new generation, which supersedes every other copy as a move does.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::lineage::Lineage;
use crate::retired::Owner;
use crate::storage::sized::Shape;

/// On a volume: its [`Remembered`]. Only the primary writes it.
pub const REMEMBERED: &str = "keelson.dev/last-lineage";
/// On a volume that has been in doubt: its [`Survey`].
pub const SURVEY: &str = "keelson.dev/survey";
/// The annotations that must not pass to a copy of the volume.
pub const ANNOTATIONS: [&str; 2] = [REMEMBERED, SURVEY];
/// The page of a node's agent that lists its [`Held`] copies.
pub const AGENT_PATH: &str = "/stats/copies";
/// A POST to this path, followed by a copy's ID, has the agent withdraw that copy's release.
pub const KEEP_PATH: &str = "/copies/keep/";

/// The newest lineage that the primary of this generation has had.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Remembered {
    pub generation: u64,
    pub lineage: Lineage,
    /// True while the primary's copy lacks writes of that lineage.
    pub is_lost: bool,
    /// True while the primary has no copy at all, and no standby either.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
}

/// What a copy's own disk says about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Provenance {
    /// The volume's generation when the copy was last written.
    pub generation: u64,
    pub lineage: Option<Lineage>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// The copy lies where pods would get it.
    #[default]
    Primary,
    Standby,
    Retired,
    /// The node has no data, but a note that the PersistentVolume with this UID has left it, and
    /// for which generation.
    Departed(String),
}

/// A whole copy that a node has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Held {
    /// The ID by which people name it, which a standby gets only when it is retired.
    pub id: Option<String>,
    pub volume: String,
    pub owner: Option<Owner>,
    pub role: Role,
    pub provenance: Provenance,
    /// The shape of an image, except that of a standby in use.
    pub shape: Option<Shape>,
    /// True if the copy is freed when its day is over.
    pub is_released: bool,
    /// True if the copy is or was a standby. Its primary may have more writes under the same
    /// lineage, since only updates are steps.
    #[serde(default)]
    pub is_standby: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Survey {
    /// The nodes whose copies have been compared with the volume. Any other is asked when it
    /// becomes Ready.
    pub heard: BTreeSet<String>,
    /// True once no node is waited for.
    pub is_complete: bool,
    pub newer: Option<Newer>,
    /// The volume's generation when the nodes were asked.
    #[serde(default)]
    pub generation: u64,
    /// The volume's [`Remembered::is_lost`] when the nodes were asked.
    #[serde(default)]
    pub is_lost: bool,
}

/// A copy that has writes which the volume lacks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Newer {
    pub node: String,
    pub id: Option<String>,
    pub provenance: Provenance,
    /// True if the copy is of a later volume of the claim, whose data need not have come from this
    /// one.
    #[serde(default)]
    pub is_other_volume: bool,
    /// True if the copy has sent the last update of the volume's standby, and so has all that the
    /// standby has, or more.
    #[serde(default)]
    pub leads_standby: bool,
}
