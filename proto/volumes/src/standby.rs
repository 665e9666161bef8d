//! Standby copies of sized volumes: the protocol, and what the objects say. Times are seconds since
//! the epoch.
//!
//! A volume's own node is its *primary*. The volumes that pods tie together are a *group*, and the
//! first by name is its *leader*. The state is in annotations of the PersistentVolumes, and each
//! write to one is conditional on its resourceVersion.
//!
//! # Updates
//!
//! 1. A claim has [`REQUEST`]. The scheduler gives each member of the group the same [`Pair`],
//!    which names the standby.
//! 2. The primary connects (`primary::duty`). The standby reads the volumes from the API server
//!    (`replica::authorize`), locks its copies for the length of the session, and compares
//!    generations, lineages and versions (`replica::accepts`).
//! 3. The standby reads its CLOCK_BOOTTIME, and *then* lets the primary take a snapshot of the
//!    group and send what has changed.
//! 4. The standby commits the changes and a `replica::Record` for all members in one step. Its
//!    copies now have all that was written before that reading, which it remembers as a
//!    `replica::Proof`. If nothing has changed, only the proof is new. Step 3 follows.
//!
//! # A move to the standby
//!
//! It is a [move](crate::moves) whose copy is a check of both images, and whose last pass is one
//! more update. That puts the new generation into the records. The primary then gives up its
//! images, and the controller exchanges the two nodes (`Volume::switched`).
//!
//! # A failover
//!
//! 1. The controller (`failover::next_step`) or the command (`failover::mark`) puts a [`Failover`]
//!    on the leader, and the controller copies it to the others. A marked volume is given to no pod
//!    (`primary::may_mount`), and its pair stays as it is.
//! 2. When all are marked, the controller reads the pods and the node from the API server. If the
//!    primary is still down and has no pod with one of the volumes, all writes have ended, and the
//!    leader gets [`Stage::Stopped`].
//! 3. The standby sees that, ends the session, and reads its clock: the age of its proofs bounds
//!    the loss (`replica::verdict`). It checks its copies for damage, seals the records with the
//!    new generation, after which it refuses the old primary, and only then reports.
//! 4. The leader gets [`Stage::Committed`]. Before this write the failover can be [`Abandoned`],
//!    which voids the seal.
//! 5. The controller points the members to the standby, the leader last. The standby's copies
//!    become the volumes (`replica::may_activate`), and the old primary is named as the standby.
//! 6. The controller creates a VolumeSnapshot for each volume, whose content has [`SetAside`]. When
//!    the old primary returns, its image becomes that snapshot (`primary::must_set_aside`). Until
//!    then it accepts no update.
//!
//! # Assumptions
//!
//! A cache of volumes may be stale, but shows them all as of one revision. A pod that is gone from
//! the API has stopped, or can no longer be reached. The standby's clock keeps running, and is at
//! most a tenth slow. Wall clocks are shown, and never compared.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// With `true` on a claim, its volume keeps a copy on a second node.
pub const REQUEST: &str = "keelson.dev/standby";
/// On a claim: a failover happens by itself if it loses the writes of at most this time.
pub const MAX_DATA_LOSS: &str = "keelson.dev/max-data-loss";
/// A label of the volume: the node in its [`Pair`], which may therefore watch it.
pub const NODE: &str = "keelson.dev/standby-node";
pub const PAIR: &str = "keelson.dev/standby-pair";
/// On a volume: why the scheduler has found no node for its standby, or why the standby that it has
/// could not run its pods.
pub const UNPLACED: &str = "keelson.dev/standby-unplaced";
/// On a volume: its [`Report`]. The standby may write this and nothing else, and no other node may
/// write it.
pub const REPORT: &str = "keelson.dev/standby-report";
pub const FAILOVER: &str = "keelson.dev/failover";
pub const ABANDONED: &str = "keelson.dev/failover-abandoned";
pub const SUPERSEDED: &str = "keelson.dev/superseded";
/// On a volume: its [`Protection`]. It is only shown to people; no component decides by it.
pub const PROTECTION: &str = "keelson.dev/protection";
/// On a volume: the last standby that a person has given up, as a [`GivenUp`]. That node may still
/// read the volume.
pub const GIVEN_UP: &str = "keelson.dev/standby-given-up";
/// The annotations that must not pass to a copy of the volume.
pub const ANNOTATIONS: [&str; 8] = [
    PAIR, UNPLACED, REPORT, FAILOVER, ABANDONED, SUPERSEDED, PROTECTION, GIVEN_UP,
];
/// On a VolumeSnapshotContent: a [`SetAside`]. It is also a label, with `true`, of its
/// VolumeSnapshot.
pub const SET_ASIDE: &str = "keelson.dev/set-aside";
/// The annotation of a node whose agent keeps and updates standbys.
pub const CAPABLE: &str = "keelson.dev/keeps-standbys";
/// The maximum number of volumes in a group.
pub const MAX_MEMBERS: usize = 32;
/// The age up to which a copy counts as current. The agent writes to the API only when a copy
/// changes between current and behind.
pub const CURRENT_WITHIN: Duration = Duration::from_secs(15);
/// The reason in a [`Verdict`] if a copy does not match the checksums of what was sent.
pub const DAMAGED: &str = "its standby's copy is damaged";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pair {
    /// A random token that the primary presents to the standby, because the standby cannot tell by
    /// itself that a certificate was revoked.
    pub id: String,
    /// The name of the standby's node.
    pub node: String,
    /// The names of the group's volumes, sorted.
    pub members: Vec<String>,
}

/// Releases the copy of a pair, whose claim was deleted or no longer asks for a standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GivenUp {
    pub pair: String,
    pub node: String,
    /// The UID of the claim. If another claim gets the volume, as after `keelson undelete`, the
    /// copy is no longer released.
    pub claim: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// The generation that the volumes get by this failover. Each attempt has its own.
    pub generation: u64,
    /// The data loss limit, or `None` if a person has accepted any loss.
    pub max_loss: Option<Duration>,
    /// How far the failover has come. Only the stage on the group's leader counts.
    pub stage: Stage,
    /// For how long before the stage `Stopped` the primary had no pod that could write.
    #[serde(default)]
    pub unused_for: Duration,
    /// True if a person has chosen the standby's copy even if it is damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_damage: bool,
}

/// The controller's latest finding on whether the volume would fail over by itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Protection {
    pub obstacle: Option<String>,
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

/// Orders an old primary to turn its image of this volume into a snapshot, because the volume has
/// failed over `to` another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SetAside {
    pub volume: String,
    pub uid: String,
    pub capacity: u64,
    pub to: String,
    pub generation: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub freshness: Freshness,
    /// The standby's verdict on a failover. Only the report of the group's leader has one.
    pub verdict: Option<Verdict>,
    /// The standby still has its image from when it was the primary, or has it again.
    #[serde(default)]
    pub has_old_image: bool,
    /// The cluster was restored, and the standby has not compared its copy with the volume since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
    /// The copy is from before the volume's last rollback, and has the data which that has
    /// discarded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_rollback: bool,
    #[serde(default)]
    pub checks: Checks,
}

/// When the two copies were last read and compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checks {
    /// The end of the last check of the whole volume.
    pub checked_at: Option<i64>,
    /// The last time that a check found damage in either copy.
    pub damaged_at: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Freshness {
    /// The standby has no whole copy yet.
    #[default]
    Missing,
    Current,
    Behind {
        since: i64,
    },
    /// The standby has later writes than the primary. That node's disk has gone back in time, or
    /// the objects were restored from before a failover.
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

/// Parses the value of [`REQUEST`].
pub fn is_requested(value: Option<&str>) -> Result<bool, String> {
    let value = value.unwrap_or("false");
    value
        .parse()
        .map_err(|_| format!("invalid {REQUEST} \"{value:.40}\": expected \"true\" or \"false\""))
}

/// Reads the values of [`REQUEST`] and [`MAX_DATA_LOSS`]. Returns `None` if the claim allows no
/// automatic failover.
pub fn max_data_loss(
    request: Option<&str>,
    limit: Option<&str>,
) -> Result<Option<Duration>, String> {
    let is_requested = is_requested(request)?;
    let Some(limit) = limit else { return Ok(None) };
    if !is_requested {
        return Err(format!(
            "{MAX_DATA_LOSS} has no effect without {REQUEST}: \"true\""
        ));
    }
    match keelson_formats::durations::parse(limit.trim()) {
        Ok(limit) if !limit.is_zero() => Ok(Some(limit)),
        _ => Err(format!(
            "invalid {MAX_DATA_LOSS} \"{limit:.40}\": expected a duration above zero, such as 60s"
        )),
    }
}
