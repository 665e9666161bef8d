//! Retired copies, and the one rule by which they are freed.
//!
//! No code erases or overwrites a copy of a volume. It retires the copy, which stays on its node's
//! disk, and can become a claim again.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::storage::sized::Shape;

/// How long a released copy stays, unless its disk runs short.
pub const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// What a retired copy was. The names are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Deleted,
    Moved,
    Converted,
    Displaced,
    Snapshot,
    BeforeRollback,
    BeforeRepair,
    Standby,
    /// A standby as it was when it last equalled its primary.
    CheckedStandby,
    /// A standby before its first update was complete, or the copy of a move that was not
    /// committed.
    Unfinished,
    /// A copy in a volume's place, of which the cluster knows no volume on this node. It is retired
    /// only when a person names it.
    Leftover,
    /// The same for a snapshot, of which the cluster has no VolumeSnapshotContent.
    LeftoverSnapshot,
}

impl fmt::Display for Kind {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Kind::Deleted => "deleted volume",
            Kind::Moved => "volume before a move",
            Kind::Converted => "volume before a conversion",
            Kind::Displaced => "volume before a restore",
            Kind::Snapshot => "deleted snapshot",
            Kind::BeforeRollback => "volume before a rollback",
            Kind::BeforeRepair => "volume before a repair",
            Kind::Standby => "former standby",
            Kind::CheckedStandby => "standby at a check",
            Kind::Unfinished => "unfinished copy",
            Kind::Leftover => "leftover volume",
            Kind::LeftoverSnapshot => "leftover snapshot",
        })
    }
}

/// Whether a retired copy goes by itself. The names are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    /// The copy stays until a person erases it. An object that is missing from the API releases
    /// nothing.
    Kept,
    /// A person has given up just this data, or a copy that descends from it has been read back
    /// whole.
    Released,
}

/// The claim for which a node last had a copy, or the VolumeSnapshot that the copy was.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Owner {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// When the claim's PersistentVolume was created, in seconds since the epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<i64>,
    /// The capacity of that PersistentVolume, as a quantity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retired {
    /// A random ID, by which people name the copy.
    pub id: String,
    pub kind: Kind,
    pub fate: Fate,
    /// The time of its retirement, in seconds since the epoch.
    pub since: i64,
    /// The name of its PersistentVolume, or the ID of its snapshot.
    pub volume: String,
    pub owner: Option<Owner>,
    /// The shape of an image, or `None` for a directory.
    pub shape: Option<Shape>,
    /// The bytes that it has, some of which it may share with other copies. A directory has none
    /// until it is measured.
    pub bytes: Option<u64>,
}

impl Retired {
    /// Returns when the copy is freed, in seconds since the epoch, or `None` if it stays.
    pub fn freed_at(&self) -> Option<i64> {
        (self.fate == Fate::Released)
            .then(|| self.since.saturating_add(KEPT_FOR.as_secs().cast_signed()))
    }

    /// Returns true if the copy will go without a person's help, and so may go early when its disk
    /// is short of room. A checked standby is released by the next check.
    pub fn gives_way(&self) -> bool {
        self.fate == Fate::Released || self.kind == Kind::CheckedStandby
    }

    /// Returns `NAMESPACE/NAME` of the copy's owner, or else the name of its volume.
    pub fn title(&self) -> String {
        self.owner.as_ref().map_or_else(
            || self.volume.clone(),
            |owner| format!("{}/{}", owner.namespace, owner.name),
        )
    }
}

/// Decides what becomes of the data of a PersistentVolume that has been deleted. Returns `None` if
/// it is erased at once.
///
/// `has_period` says that the volume was [kept](crate::storage::kept) until its time was over or a
/// person deleted it. `claim` is the UID in its `claimRef`, and `owner` is what the disk remembers.
pub fn fate_of_deleted(
    has_period: bool,
    claim: Option<&str>,
    owner: Option<&Owner>,
) -> Option<Fate> {
    // Restored objects can show a volume as released that another claim has used since.
    if claim
        .zip(owner)
        .is_some_and(|(claim, owner)| claim != owner.uid)
    {
        return Some(Fate::Kept);
    }
    (!has_period).then_some(Fate::Released)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_counts_only_for_the_claim_that_had_the_data_last() {
        let owner = Owner {
            namespace: "a".into(),
            name: "data".into(),
            uid: "2".into(),
            ..Owner::default()
        };
        for (has_period, claim, expected) in [
            (true, "2", None),
            (false, "2", Some(Fate::Released)),
            (true, "1", Some(Fate::Kept)),
        ] {
            assert_eq!(
                fate_of_deleted(has_period, Some(claim), Some(&owner)),
                expected,
                "{has_period} {claim}"
            );
        }
    }
}
