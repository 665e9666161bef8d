//! Finds the copies from before a volume lost most of its data, which stay beyond the rules. Pure.
//!
//! An emptied volume has the lineage that it had, so only its size shows the loss. A copy of
//! another lineage stays as one of the [last copies](super::last_copies).

use std::collections::{BTreeMap, HashSet};

use super::last_copies::{SavedCopy, Summary};

/// A cache loses most of its data again and again. Of each claim, the copies before the last so
/// many losses stay, and the largest.
const RECENT_LOSSES: usize = 2;

/// Returns the snapshots that `new` records as [`Summary::before_losses`]. `earlier` has the oldest
/// backup first.
pub fn before_losses(earlier: &[&Summary], new: &Summary) -> Vec<String> {
    let recorded: HashSet<&String> = earlier
        .last()
        .iter()
        .flat_map(|newest| &newest.before_losses)
        .collect();
    let mut by_claim: BTreeMap<&str, Vec<&SavedCopy>> = BTreeMap::new();
    for (claim, copy) in earlier.iter().flat_map(|backup| whole_copies(backup)) {
        by_claim.entry(claim).or_default().push(copy);
    }
    let (present, mut snapshots) = (BTreeMap::from_iter(whole_copies(new)), Vec::new());
    for (claim, copies) in by_claim {
        let is_recorded = |copy: &&SavedCopy| recorded.contains(&copy.snapshot);
        let mut held = Vec::from_iter(copies.iter().copied().filter(is_recorded));
        let since_last_loss = &copies[copies
            .iter()
            .rposition(is_recorded)
            .map_or(0, |index| index + 1)..];
        held.extend(
            present
                .get(claim)
                .and_then(|now| last_before_loss(since_last_loss, now)),
        );

        let recent = held.split_off(held.len().saturating_sub(RECENT_LOSSES));
        let largest = held.into_iter().max_by_key(|copy| copy.bytes);
        snapshots.extend(
            largest
                .into_iter()
                .chain(recent)
                .map(|copy| copy.snapshot.clone()),
        );
    }
    snapshots
}

fn whole_copies(backup: &Summary) -> impl Iterator<Item = (&str, &SavedCopy)> {
    backup.volumes.iter().filter_map(|it| {
        Some((
            it.claim.as_str(),
            it.copy.as_ref().filter(|copy| copy.is_whole)?,
        ))
    })
}

/// Returns the last copy that had nearly all of the most data, if less than half of that is left.
/// The loss may span several backups.
fn last_before_loss<'a>(copies: &[&'a SavedCopy], now: &SavedCopy) -> Option<&'a SavedCopy> {
    let mut continued = copies
        .iter()
        .copied()
        .filter(|copy| now.lineage.continues(&copy.lineage));
    let most = continued
        .clone()
        .map(|copy| copy.bytes)
        .max()
        .filter(|most| now.bytes < most.div_ceil(2))?;
    continued.rfind(|copy| copy.bytes >= most - most / 10)
}
