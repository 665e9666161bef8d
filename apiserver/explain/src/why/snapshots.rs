//! VolumeSnapshots that have failed, and the schedules of claims.

use keelson_objects::selector::label::Labels as _;
use keelson_volumes::storage::snapshots::{EVERY, GROUP, SCHEDULED};

use super::prelude::*;

const SNAPSHOTS: Resource = (GROUP, "volumesnapshots");

pub fn snapshot(snapshot: &Snapshot) -> Finding {
    let state = if snapshot.status.ready_to_use {
        "is ready"
    } else {
        "is not ready"
    };
    Finding::new(
        state,
        error(snapshot).map(|error| SnapshotFailed(error).of(snapshot)),
    )
}

/// Returns a problem if the newest snapshot of the claim's schedule has failed.
pub fn of_schedule(inquiry: &Inquiry, claim: &Claim) -> Option<Problem> {
    claim.annotation(EVERY)?;
    let mut all = inquiry.entries_if_allowed(SNAPSHOTS, &claim.namespace);
    all.retain(|entry| entry.label(SCHEDULED).is_some() && mentions(entry, &claim.name));
    let own =
        Snapshot::each(all).filter(|it| it.spec.source.persistent_volume_claim_name == claim.name);
    let newest = own.max_by_key(|snapshot| snapshot.created)?;
    Some(ScheduleFails(newest.to_ref(), error(&newest)?).of(claim))
}

fn error(snapshot: &Snapshot) -> Option<String> {
    non_empty(&snapshot.status.error.message)
        .filter(|_| !snapshot.status.ready_to_use)
        .map(str::to_owned)
}
