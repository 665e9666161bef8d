//! Finds the copies whose data no later backup has, which never expire. Pure.

use std::collections::{HashMap, HashSet};

use keelson_volumes::lineage::Lineage;
use serde::{Deserialize, Serialize};

/// What retention has to know of a backup.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The [ID](keelson_membership::incarnation::cluster_id) of its cluster.
    pub cluster: String,
    /// The ID of the store, which a restore of the cluster changes.
    pub store: u64,
    /// The volumes that it was to copy.
    pub volumes: Vec<Volume>,
    /// The other claims whose data nobody has given up: those without a volume, and deleted ones
    /// whose data was gone before.
    pub claims_without_data: Vec<String>,
    /// The snapshots of the [`last_copies`] when it was taken. The backups that show why they are
    /// the last may have expired since.
    pub last_copies: Option<Vec<String>>,
    /// The snapshots from before their volumes [lost most of their data](super::losses), as known
    /// when it was taken.
    pub before_losses: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Volume {
    pub name: String,
    /// Its claim, as `namespace/name`.
    pub claim: String,
    pub copy: Option<SavedCopy>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct SavedCopy {
    pub snapshot: String,
    pub lineage: Lineage,
    pub is_whole: bool,
    /// The size of its files.
    pub bytes: u64,
}

/// A whole copy, with the index of its backup.
#[derive(Clone, Copy)]
pub struct Found<'a> {
    pub backup: usize,
    pub volume: &'a Volume,
    pub copy: &'a SavedCopy,
}

/// `backups` are those with volumes of one cluster, the oldest first.
///
/// A whole copy stops being the last when a later one continues it, or when somebody deletes its
/// claim or opts it out while its backups succeed. A claim that goes after its data, or with a
/// restore of the cluster, shows no such intent. Nor does one that has another volume now: that is
/// how people get a pod going again after a loss.
pub fn last_copies<'a>(backups: &[&'a Summary]) -> Vec<Found<'a>> {
    let whole_copies = |backup: usize| {
        let found = move |volume: &'a Volume| {
            Some(Found {
                backup,
                volume,
                copy: volume.copy.as_ref()?,
            })
        };
        backups[backup]
            .volumes
            .iter()
            .filter_map(found)
            .filter(|found| found.copy.is_whole)
    };
    let recorded = backups
        .iter()
        .enumerate()
        .rev()
        .find_map(|(index, it)| Some((index + 1, it.last_copies.as_deref()?)));
    let (first_unrecorded, snapshots) = recorded.unwrap_or_default();
    let snapshots: HashSet<_> = snapshots.iter().collect();
    let mut last = Vec::from_iter((0..first_unrecorded).flat_map(whole_copies));
    last.retain(|found| snapshots.contains(&found.copy.snapshot));

    for (index, backup) in backups.iter().enumerate().skip(first_unrecorded) {
        let listed: HashSet<_> = backup
            .volumes
            .iter()
            .map(|volume| &volume.claim)
            .chain(&backup.claims_without_data)
            .collect();
        let by_claim: HashMap<_, _> = whole_copies(index)
            .map(|new| (&new.volume.claim, &new.copy.lineage))
            .collect();
        last.retain(|earlier| {
            let is_continued = by_claim
                .get(&earlier.volume.claim)
                .is_some_and(|new| new.continues(&earlier.copy.lineage));
            let was_healthy =
                earlier.backup + 1 == index && backups[earlier.backup].store == backup.store;
            let is_given_up = was_healthy && !listed.contains(&earlier.volume.claim);
            !is_continued && !is_given_up
        });
        last.extend(whole_copies(index));
    }
    last
}
