//! The volumes of deleted claims are [`kept`] only while their disk has room. They go, the oldest
//! first, before any pod is evicted.
//!
//! The agent only ends a volume's period. It removes the directory when the volume has been
//! deleted, so never under an undeleted claim.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_volumes::storage::kept;
use nodeagent_host::machine::pressure::{Readings, Thresholds};
use parking_lot::Mutex;

/// The longest that evictions wait for the next released volume to be deleted. The controllers may
/// be down, or the store's disk full.
const EVICTION_DELAY: Duration = Duration::from_secs(60);
/// A volume whose deletion began longer ago than this counts as stuck, and no longer delays the
/// deletion of others.
const MAX_REMOVAL_TIME: SignedDuration = SignedDuration::from_mins(5);

/// Returns the volumes that no claim has, and that are to be deleted now or later.
pub fn released<'a>(
    volumes: impl Iterator<Item = &'a Arc<PersistentVolume>>,
) -> Vec<&'a PersistentVolume> {
    let is_released = |volume: &&PersistentVolume| {
        let phase = volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        let policy = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        phase == Some("Released") && policy == Some("Delete")
    };
    volumes.map(Arc::as_ref).filter(is_released).collect()
}

/// Picks the volume to delete next: the one released longest ago. Returns `None` while another is
/// being deleted, since that may free enough space.
pub fn next_to_go<'a>(
    released: &[&'a PersistentVolume],
    now: Timestamp,
) -> Option<&'a PersistentVolume> {
    let is_leaving = |volume: &&PersistentVolume| match &volume.metadata.deletion_timestamp {
        Some(deleted) => now.duration_since(deleted.0) < MAX_REMOVAL_TIME,
        None => kept::period_in(&volume.metadata.annotations).is_none_or(|period| period.is_zero()),
    };
    if released.iter().any(is_leaving) {
        return None;
    }
    let kept = released
        .iter()
        .copied()
        .filter(|volume| volume.metadata.deletion_timestamp.is_none());
    kept.min_by_key(|volume| {
        volume
            .status
            .as_ref()
            .and_then(|status| status.last_phase_transition_time.as_ref())
    })
}

/// Returns true if free space or inodes are below 1.5 times the eviction thresholds, or below 1 %.
/// Released volumes are then deleted, before they can cause DiskPressure.
pub fn is_short(mut disk: Readings, thresholds: &Thresholds) -> bool {
    let is_almost_full = [disk.disk, disk.inodes]
        .iter()
        .any(|level| level.free < level.whole / 100);
    for level in [&mut disk.disk, &mut disk.inodes] {
        level.free = level.free / 3 * 2;
    }
    is_almost_full || !disk.shortages(thresholds).is_empty()
}

/// Tracks how many released volumes and retired copies could still be deleted, so that evictions
/// can wait for that space.
#[derive(Default)]
pub struct Reclaimable(Mutex<State>);

/// The number of released volumes, and the current wait for the deletion of one.
#[derive(Default)]
struct State {
    count: usize,
    /// The number of retired copies that give way.
    retired: usize,
    /// When the wait for the next deletion began, and when `is_worth_waiting` was last called.
    waiting: Option<(Instant, Instant)>,
}

impl Reclaimable {
    /// Sets the number of released volumes. A decrease is progress, so it resets the wait.
    pub fn set_count(&self, count: usize) {
        let mut state = self.0.lock();
        *state = State {
            count,
            waiting: state.waiting.filter(|_| count >= state.count),
            ..*state
        };
    }

    /// The same for the retired copies that give way.
    pub fn set_retired(&self, retired: usize) {
        let mut state = self.0.lock();
        *state = State {
            retired,
            waiting: state.waiting.filter(|_| retired >= state.retired),
            ..*state
        };
    }

    /// Returns true if a released volume remains and the wait for its deletion has lasted less than
    /// [`EVICTION_DELAY`]. Call this while the disk is short of space; the first call starts the
    /// wait.
    pub fn is_worth_waiting(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        let since = state
            .waiting
            .filter(|(_, last)| now < *last + 10 * EVICTION_DELAY)
            .map_or(now, |(since, _)| since);
        let has_any = state.count + state.retired > 0;
        state.waiting = has_any.then_some((since, now));
        has_any && now < since + EVICTION_DELAY
    }
}

#[cfg(test)]
mod tests {
    use nodeagent_host::machine::pressure::Level;

    use super::*;

    #[test]
    fn room_is_made_before_the_threshold_of_eviction() {
        for (threshold, free, expected) in [
            ("nodefs.available<10%", 160, false),
            ("nodefs.available<10%", 140, true),
            ("", 11, false),
            ("", 9, true),
        ] {
            let disk = Readings {
                disk: Level { free, whole: 1000 },
                ..Readings::default()
            };
            assert_eq!(
                is_short(
                    disk,
                    &Thresholds::parse(&[threshold.to_owned()]).expect("a threshold")
                ),
                expected,
                "{free}"
            );
        }
    }

    #[test]
    fn nobody_waits_for_volumes_that_do_not_go() {
        let (reclaimable, start) = (Reclaimable::default(), Instant::now());
        for (count, seconds, expected) in [
            (0, 0, false),
            (2, 100, true),
            (3, 159, true),
            (3, 160, false),
            (2, 170, true),
            (2, 9999, true),
        ] {
            reclaimable.set_count(count);
            assert_eq!(
                reclaimable.is_worth_waiting(start + Duration::from_secs(seconds)),
                expected,
                "{seconds}"
            );
        }
    }
}
