//! Creates and prunes the snapshots that a claim's annotations ask for. Pure.
//!
//! Time is divided into slots from the epoch, and a snapshot is named after its slot. Only the
//! present slot counts, so a jump of the clock or a long outage leads to one snapshot at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::snapshots::VolumeSnapshot;
use keelson_client::storage::volume_name;
use keelson_formats::durations;
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::storage::snapshots::{EVERY, GIVEN_UP, KEEP, MAX_TOGETHER, SCHEDULED};

use super::view::{MAX_SNAPSHOTS, View, claim_name, group_of, is_scheduled, together};
use crate::objects::meta;
use crate::volumes::origins::{Origin, is_created};
use crate::volumes::writes::{Verb, Write};

const MIN_INTERVAL_SECONDS: i64 = 10;
const DEFAULT_KEEP: usize = 3;
/// The longest timer that is set, because timers do not follow a jump of the clock.
const MAX_TIMER: Duration = Duration::from_secs(300);
/// An API server's clock may be this far ahead of ours.
const CLOCK_SKEW_SECONDS: i64 = 60;
/// The longest name of a claim that begins a snapshot's name. A longer one leaves no room for the
/// time, and is replaced by the claim's UID.
const MAX_PREFIX: usize = 230;

#[derive(Default)]
pub struct Plan {
    pub writes: Vec<Write>,
    /// The snapshots of the present slots that exist or have existed. A snapshot that a full node
    /// gives up must not be taken again at once.
    pub taken: BTreeSet<String>,
    pub again: Option<Duration>,
}

struct Schedule {
    seconds: i64,
    keep: usize,
}

impl Schedule {
    /// Reads a claim's schedule. Returns `None` if the claim asks for no snapshots, or has no data
    /// yet.
    fn of(view: &View, claim: &ObjectMeta) -> Result<Option<Schedule>, String> {
        let Some(every) = meta::annotation(claim, EVERY) else {
            return Ok(None);
        };
        let seconds = durations::parse(every.trim())
            .ok()
            .and_then(|every| i64::try_from(every.as_secs()).ok());
        let seconds = seconds.filter(|seconds| *seconds >= MIN_INTERVAL_SECONDS).ok_or_else(|| {
            format!("invalid {EVERY} {every:?}: expected a duration of at least {MIN_INTERVAL_SECONDS}s, such as 6h")
        })?;
        let keep = meta::annotation(claim, KEEP)
            .map_or(Some(DEFAULT_KEEP), |keep| keep.trim().parse().ok());
        let keep = keep
            .filter(|keep| (1..MAX_SNAPSHOTS).contains(keep))
            .ok_or_else(|| {
                format!(
                    "invalid {KEEP}: expected a number from 1 to {}",
                    MAX_SNAPSHOTS - 1
                )
            })?;
        let Some(volume) = view
            .volume_of(meta::name(claim))
            .filter(|volume| is_created(volume))
        else {
            return Ok(None);
        };
        Origin::of_claim(meta::name(claim), Some(volume))?;
        Ok(Some(Schedule { seconds, keep }))
    }

    /// Returns the name of the present slot's snapshot, and the time until the next slot.
    fn slot(&self, claim: &ObjectMeta, now: Timestamp) -> (String, Duration) {
        let elapsed = now.as_second().rem_euclid(self.seconds);
        let start = Timestamp::from_second(now.as_second() - elapsed).unwrap_or(now);
        let prefix = if meta::name(claim).len() > MAX_PREFIX {
            meta::uid(claim)
        } else {
            meta::name(claim)
        };
        (
            format!("{prefix}-{}", start.strftime("%Y%m%d-%H%M%S")),
            Duration::from_secs(self.seconds.abs_diff(elapsed)),
        )
    }
}

/// Decides which scheduled snapshots to create and to delete. `taken` is [`Plan::taken`] of the
/// previous plan.
pub fn plan(view: &View, taken: &BTreeSet<String>) -> Plan {
    let (mut plan, mut due) = (Plan::default(), BTreeMap::new());
    let scheduled = view
        .snapshots
        .values()
        .map(Arc::as_ref)
        .filter(|it| is_scheduled(&it.metadata) && it.metadata.deletion_timestamp.is_none());
    let (mut expired, kept): (Vec<_>, Vec<_>) =
        scheduled.partition(|snapshot| is_abandoned(view, snapshot));
    for (claim_name, claim) in &view.claims {
        let schedule = Schedule::of(view, &claim.metadata).unwrap_or_else(|why| {
            plan.writes
                .push(Write::warn(&**claim, "InvalidSnapshotSchedule", why));
            None
        });
        let Some(schedule) = schedule else { continue };
        let own = kept
            .iter()
            .copied()
            .filter(|snapshot| is_of(view, snapshot, claim));
        let is_ready = |snapshot: &VolumeSnapshot| snapshot.status.ready_to_use == Some(true);
        // A snapshot whose data is missing stays until newer ones replace it, since its disk may
        // come back.
        let (mut made, unready): (Vec<_>, Vec<_>) =
            own.partition(|it| is_ready(it) || it.status.creation_time.is_some());
        // A snapshot from the future was taken before the clock was set back, and so is older than
        // the others.
        made.sort_by_key(|snapshot| {
            let created = meta::created(&snapshot.metadata).as_second();
            (
                is_ready(snapshot),
                created <= view.now.as_second() + CLOCK_SKEW_SECONDS,
                created,
            )
        });
        expired.extend(made.into_iter().rev().skip(schedule.keep));
        let (name, left) = schedule.slot(&claim.metadata, view.now);
        plan.again = Some(plan.again.unwrap_or(MAX_TIMER).min(left));
        if taken.contains(&name) || view.snapshots.contains_key(&name) {
            plan.taken.insert(name);
        } else if unready.iter().all(|snapshot| is_stuck(view, snapshot)) {
            expired.extend(unready);
            due.insert(claim_name.as_str(), name);
        }
    }
    plan.writes.extend(
        expired
            .into_iter()
            .filter(|it| !view.is_in_use(it))
            .map(|it| Write::new(it, Verb::Delete)),
    );
    for group in groups(view, due.keys().copied())
        .iter()
        .flat_map(|group| group.chunks(MAX_TOGETHER))
    {
        let names: Vec<_> = group.iter().map(|claim| due[claim].clone()).collect();
        plan.writes.extend(
            group
                .iter()
                .map(|claim| create(&view.claims[*claim], &due[claim], &names)),
        );
    }
    plan
}

/// Returns true if the snapshot is of this very claim. An earlier claim of the same name had
/// another volume, and may yet be undeleted.
fn is_of(view: &View, snapshot: &VolumeSnapshot, claim: &PersistentVolumeClaim) -> bool {
    claim_name(snapshot) == meta::name(&claim.metadata)
        && view.content_of(snapshot).is_none_or(|content| {
            content.spec.source.volume_handle.as_deref() == volume_name(claim)
        })
}

/// Returns true if the node has given the snapshot up, or its claim is gone and can no longer be
/// undeleted.
fn is_abandoned(view: &View, snapshot: &VolumeSnapshot) -> bool {
    let content = view.content_of(snapshot);
    let has_claim = view
        .claims
        .get(claim_name(snapshot))
        .is_some_and(|claim| is_of(view, snapshot, claim));
    let volume = content.and_then(|content| {
        view.volumes
            .get(content.spec.source.volume_handle.as_ref()?)
    });
    let is_kept = volume.is_some_and(|volume| volume.metadata.deletion_timestamp.is_none());
    content.is_some_and(|content| meta::annotation(&content.metadata, GIVEN_UP) == Some("true"))
        || !(has_claim || is_kept || claim_name(snapshot).is_empty())
}

/// Returns true if a snapshot that is not ready is not merely slow, so that the next one should
/// replace it.
fn is_stuck(view: &View, snapshot: &VolumeSnapshot) -> bool {
    let Some(content) = view.content_of(snapshot) else {
        return true;
    };
    let node = meta::label(&content.metadata, NODE);
    let is_beside = |name: &str| {
        view.contents
            .get(name)
            .is_some_and(|other| meta::label(&other.metadata, NODE) == node)
    };
    content.status.ready_to_use != Some(true)
        && (content.status.error.is_some()
            || !group_of(&content.metadata).into_iter().all(is_beside))
}

/// Partitions the claims so that those of one pod are in one group.
fn groups<'a>(view: &View, claims: impl Iterator<Item = &'a str>) -> Vec<Vec<&'a str>> {
    let mut groups: Vec<_> = claims.map(|claim| vec![claim]).collect();
    for used in view.claims_by_pod.values() {
        let joined: Vec<_> = groups
            .extract_if(.., |group| group.iter().any(|claim| used.contains(*claim)))
            .flatten()
            .collect();
        if !joined.is_empty() {
            groups.push(joined);
        }
    }
    groups
}

fn create(claim: &PersistentVolumeClaim, name: &str, group: &[String]) -> Write {
    let mut snapshot = VolumeSnapshot::new(ObjectMeta {
        name: Some(name.to_owned()),
        namespace: claim.metadata.namespace.clone(),
        labels: Some([(SCHEDULED.to_owned(), "true".to_owned())].into()),
        annotations: together(group),
        ..ObjectMeta::default()
    });
    snapshot.spec.source.persistent_volume_claim_name = claim.metadata.name.clone();
    Write::create(&snapshot)
}
