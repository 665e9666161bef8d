//! What one round for a Job leaves for the next, because the caches do not show it yet, or no
//! longer.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use keelson_process::Backoff;
use tokio::time::Instant;

use super::pod;
use crate::objects::{Pod, meta, pods};

/// How long failures delay the next pod.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(10 * 60));
/// With so many failures the delay is the longest.
const MAX_FAILURES: usize = 7;

/// A round reads all pods, and each of their changes asks for one. A large Job pauses after a
/// round, so that the next takes many changes at once.
const PAUSE_PER_THOUSAND_PODS: Duration = Duration::from_millis(5);

/// A running Job's pods are counted at most this often, because each count takes up to two writes
/// of its status. Upstream delays its whole sync for as long; here new pods and the Job's end do
/// not wait.
const COUNT_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Memory {
    uid: String,
    /// Pods that were let go, until the cache shows it: they would be counted twice.
    pub released: HashSet<String>,
    /// The resourceVersion of the last status that was stored.
    stored: u64,
    /// The newest failures since the last success, with their pods' uids. They delay also when the
    /// pods are gone.
    failures: Vec<(Timestamp, String)>,
    pauses_until: Option<Instant>,
    /// When the last count that changed the status ended.
    pub counted_at: Option<Instant>,
}

fn version(job: &Job) -> u64 {
    job.metadata
        .resource_version
        .as_deref()
        .and_then(|version| version.parse().ok())
        .unwrap_or(0)
}

impl Memory {
    /// What was kept, unless it is of an earlier Job with the name.
    pub fn of(job: &Job, kept: Option<Self>) -> Self {
        let uid = meta::uid(&job.metadata);
        kept.filter(|kept| kept.uid == uid).unwrap_or_else(|| Self {
            uid: uid.to_owned(),
            ..Self::default()
        })
    }

    pub fn note_stored(&mut self, job: &Job) {
        self.stored = version(job);
    }

    /// Whether the Job lacks counts that were stored. Their pods are let go, and would be run a
    /// second time.
    pub fn is_ahead_of(&self, job: &Job) -> bool {
        version(job) < self.stored
    }

    /// Returns how long the next count of a running Job can wait, or `None` if `status` must be
    /// stored now.
    pub fn count_delay(&self, job: &Job, status: &JobStatus, now: Instant) -> Option<Duration> {
        let stored = job.status.as_ref()?;
        let is_urgent = job.metadata.deletion_timestamp.is_some()
            || stored.conditions != status.conditions
            || stored.start_time != status.start_time;
        let rest = (self.counted_at? + COUNT_PERIOD).saturating_duration_since(now);
        (!is_urgent && !rest.is_zero()).then_some(rest)
    }

    pub fn rest_of_pause(&self) -> Option<Duration> {
        self.pauses_until?.checked_duration_since(Instant::now())
    }

    /// Takes in the Job's pods at the start of a round.
    pub fn observe(&mut self, spec: &JobSpec, pods: &[Arc<Pod>]) {
        let held: HashSet<&str> = pods
            .iter()
            .filter(|pod| pod::is_tracked(pod))
            .map(|pod| meta::uid(&pod.metadata))
            .collect();
        self.released.retain(|uid| held.contains(uid.as_str()));
        let thousands = u32::try_from(pods.len() / 1000).unwrap_or(0);
        self.pauses_until =
            (thousands > 0).then(|| Instant::now() + PAUSE_PER_THOUSAND_PODS * thousands);

        // A pod that was not needed is let go before it is deleted, and is no failure.
        let counts = |pod: &Pod| pod::is_tracked(pod) || pod.metadata.deletion_timestamp.is_none();
        let is_new = |pod: &Pod| {
            self.failures
                .iter()
                .all(|(_, uid)| uid != meta::uid(&pod.metadata))
        };
        let failed = pods
            .iter()
            .filter(|pod| pod::is_failed(pod, spec) && counts(pod) && is_new(pod));
        let failed: Vec<_> = failed
            .map(|pod| (pod::ended_at(pod), meta::uid(&pod.metadata).to_owned()))
            .collect();
        self.failures.extend(failed);
        if self.failures.is_empty() {
            return;
        }
        let success = pods
            .iter()
            .filter(|pod| pods::phase(pod) == "Succeeded")
            .map(|pod| pod::ended_at(pod))
            .max();
        self.failures.retain(|(end, _)| Some(*end) > success);
        self.failures.sort_by_key(|(end, _)| Reverse(*end));
        self.failures.truncate(MAX_FAILURES);
    }

    /// How long new pods have to wait.
    pub fn backoff(&self, now: Timestamp) -> Option<Duration> {
        rest_of_backoff(
            u32::try_from(self.failures.len()).ok()?,
            self.failures.first()?.0,
            now,
        )
    }
}

pub fn rest_of_backoff(failures: u32, last: Timestamp, now: Timestamp) -> Option<Duration> {
    let waited = Duration::try_from(now.duration_since(last)).unwrap_or(Duration::ZERO);
    Some(BACKOFF.after(failures).saturating_sub(waited)).filter(|rest| !rest.is_zero())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn only_counters_wait_for_the_next_count() {
        let (now, half) = (Instant::now(), COUNT_PERIOD / 2);
        let mut job: Job = object(json!({"metadata": {}, "status": {"active": 2}}));
        let counters: JobStatus = object(json!({"active": 1, "ready": 1}));
        assert_eq!(Memory::default().count_delay(&job, &counters, now), None);

        let memory = Memory {
            counted_at: Some(now),
            ..Memory::default()
        };
        assert_eq!(memory.count_delay(&job, &counters, now + half), Some(half));
        assert_eq!(
            memory.count_delay(&job, &counters, now + COUNT_PERIOD),
            None
        );
        let suspended = json!({"conditions": [{"type": "Suspended", "status": "True"}]});
        for status in [suspended, json!({"startTime": "2026-01-01T00:00:00Z"})] {
            assert_eq!(memory.count_delay(&job, &object(status), now), None);
        }
        job.metadata.deletion_timestamp = Some(meta::time(Timestamp::UNIX_EPOCH));
        assert_eq!(memory.count_delay(&job, &counters, now), None);
    }
}
