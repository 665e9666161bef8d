//! Pods that wait for a node: ready to be tried, backing off, or waiting for something to change.
//!
//! Pure: the time is passed in. Pods with a higher priority are tried first, of equals the one that waits longer. A pod
//! that fits nowhere is left alone until an event may help it, at most five minutes; then it backs off for a time that
//! doubles with its attempts (1 s to 10 s) — unless nothing else is to be tried, for then it need not wait.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use keelson_client::ObjectKey;
use keelson_process::Backoff;
use tokio::time::Instant;

use crate::cluster::{Began, PodInfo};
use crate::filters::Plugin;
use crate::metrics::queued;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// An unschedulable pod is tried again after this long whatever happened.
const FLUSH_AFTER: Duration = Duration::from_secs(300);

/// Where a pod waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Active,
    /// Until the time; after an error the wait is kept in any case.
    Backoff {
        until: Instant,
        after_error: bool,
    },
    /// Since the time.
    Unschedulable {
        since: Instant,
    },
    /// It was handed out.
    Trying,
    /// Scheduling gates hold it (KEP-3521).
    Gated,
}

struct Waiting {
    pod: Arc<PodInfo>,
    stage: Stage,
    /// The order among equals of a priority.
    number: u64,
    attempts: u32,
    began: Option<Began>,
    failed: BTreeSet<Plugin>,
}

type ActiveKey = (Reverse<i32>, u64, ObjectKey);

#[derive(Default)]
pub struct Queue {
    pods: HashMap<ObjectKey, Waiting>,
    active: BTreeSet<ActiveKey>,
    backoff: BTreeSet<(Instant, ObjectKey)>,
    stages: Stages,
    next_number: u64,
}

/// Follows each change of a stage. The scheduler asks after every message, and must not walk over a long queue for it.
#[derive(Default)]
struct Stages {
    depth: Depth,
    unschedulable: BTreeSet<ObjectKey>,
}

impl Stages {
    fn count_of(&mut self, stage: Stage) -> &mut usize {
        match stage {
            Stage::Active | Stage::Trying => &mut self.depth.active,
            Stage::Backoff { .. } => &mut self.depth.backoff,
            Stage::Unschedulable { .. } => &mut self.depth.unschedulable,
            Stage::Gated => &mut self.depth.gated,
        }
    }

    fn enter(&mut self, waiting: &Waiting) {
        *self.count_of(waiting.stage) += 1;
        if matches!(waiting.stage, Stage::Unschedulable { .. }) {
            self.unschedulable.insert(waiting.pod.key.clone());
        }
    }

    fn leave(&mut self, waiting: &Waiting) {
        *self.count_of(waiting.stage) -= 1;
        self.unschedulable.remove(&waiting.pod.key);
    }

    fn shift(&mut self, waiting: &mut Waiting, stage: Stage) {
        self.leave(waiting);
        waiting.stage = stage;
        self.enter(waiting);
    }
}

/// How many pods wait where.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Depth {
    pub active: usize,
    pub backoff: usize,
    pub unschedulable: usize,
    pub gated: usize,
}

impl Depth {
    pub(crate) fn by_name(self) -> [(&'static str, usize); 4] {
        let Depth { active, backoff, unschedulable, gated } = self;
        [("active", active), ("backoff", backoff), ("unschedulable", unschedulable), ("gated", gated)]
    }
}

fn is_gated(pod: &PodInfo) -> bool {
    pod.spec().scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty())
}

impl Queue {
    /// A pod that is new or has changed. What changed may make it schedulable: it is tried again.
    pub fn set(&mut self, pod: Arc<PodInfo>) {
        let key = pod.key.clone();
        match self.pods.get_mut(&key) {
            Some(waiting) if waiting.pod.uid() == pod.uid() => {
                let stage = waiting.stage;
                let reordered = waiting.pod.priority != pod.priority;
                let changed = decides_otherwise(&waiting.pod, &pod);
                if stage == Stage::Active && reordered {
                    self.active.remove(&active_key(waiting));
                }
                waiting.pod = pod;
                match stage {
                    Stage::Active if reordered => {
                        self.active.insert(active_key(waiting));
                    }
                    Stage::Gated if !is_gated(&waiting.pod) => self.activate(&key, "UnschedulablePodUpdate"),
                    Stage::Unschedulable { .. } if changed => self.activate(&key, "UnschedulablePodUpdate"),
                    _ => {}
                }
            }
            _ => {
                self.remove(&key);
                let gated = is_gated(&pod);
                let number = self.next_number;
                self.next_number += 1;
                let waiting =
                    Waiting { pod, stage: Stage::Gated, number, attempts: 0, began: None, failed: BTreeSet::new() };
                self.stages.enter(&waiting);
                self.pods.insert(key.clone(), waiting);
                if !gated {
                    self.activate(&key, "UnschedulablePodAdd");
                }
            }
        }
    }

    /// The pod waits no longer: it is gone, bound, or assumed somewhere.
    pub fn remove(&mut self, key: &ObjectKey) {
        let Some(waiting) = self.pods.remove(key) else { return };
        self.stages.leave(&waiting);
        match waiting.stage {
            Stage::Active => {
                self.active.remove(&active_key(&waiting));
            }
            Stage::Backoff { until, .. } => {
                self.backoff.remove(&(until, key.clone()));
            }
            _ => {}
        }
    }

    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<PodInfo>> {
        self.pods.get(key).map(|waiting| &waiting.pod)
    }

    pub(crate) fn began(&self, key: &ObjectKey) -> Option<Began> {
        self.pods.get(key)?.began
    }

    /// The next pod to try, with the number of this attempt.
    pub fn pop(&mut self, now: Instant) -> Option<(Arc<PodInfo>, u32)> {
        self.move_due(now);
        let key = match self.active.pop_first() {
            Some((_, _, key)) => key,
            None => self.early()?,
        };
        let waiting = self.pods.get_mut(&key)?;
        self.stages.shift(waiting, Stage::Trying);
        waiting.attempts += 1;
        waiting.began = Some(Began { first: waiting.began.map_or(now, |began| began.first), last: now });
        Some((waiting.pod.clone(), waiting.attempts))
    }

    /// With nothing else to do, a pod that an event released need not sit out its back-off.
    fn early(&mut self) -> Option<ObjectKey> {
        let pods = &self.pods;
        let entry = self.backoff.iter().find(|(_, key)| {
            let stage = pods.get(key).map(|waiting| waiting.stage);
            matches!(stage, Some(Stage::Backoff { after_error: false, .. }))
        })?;
        let entry = entry.clone();
        self.backoff.remove(&entry);
        Some(entry.1)
    }

    /// The attempt found no node; these plugins rejected it.
    pub fn unschedulable(&mut self, key: &ObjectKey, failed: BTreeSet<Plugin>, now: Instant) {
        if let Some(waiting) = self.pods.get_mut(key) {
            self.stages.shift(waiting, Stage::Unschedulable { since: now });
            waiting.failed = failed;
            queued("ScheduleAttemptFailure", "unschedulable");
        }
    }

    /// The attempt failed for a reason that is not the cluster's state: it is tried again after a while.
    pub fn failed(&mut self, pod: Arc<PodInfo>, attempts: u32, now: Instant) {
        let key = pod.key.clone();
        self.set(pod);
        if let Some(waiting) = self.pods.get_mut(&key) {
            if waiting.stage == Stage::Active {
                self.active.remove(&active_key(waiting));
            }
            waiting.attempts = waiting.attempts.max(attempts);
            let until = now + BACKOFF.after(waiting.attempts);
            self.stages.shift(waiting, Stage::Backoff { until, after_error: true });
            queued("ScheduleAttemptFailure", "backoff");
            self.backoff.insert((until, key));
        }
    }

    /// Releases the unschedulable pods that something may help: `helps(pod, plugins that rejected it)`.
    pub fn release(&mut self, now: Instant, helps: impl Fn(&PodInfo, &BTreeSet<Plugin>) -> bool) {
        let is_helped = |key: &&ObjectKey| self.pods.get(*key).is_some_and(|one| helps(&one.pod, &one.failed));
        let keys: Vec<ObjectKey> = self.stages.unschedulable.iter().filter(is_helped).cloned().collect();
        for key in keys {
            self.wake(&key, now, "ClusterEvent");
        }
    }

    /// Moves what has backed off long enough.
    pub fn move_due(&mut self, now: Instant) {
        while let Some((until, key)) = self.backoff.first().cloned() {
            if until > now {
                break;
            }
            self.backoff.pop_first();
            self.activate(&key, "BackoffComplete");
        }
    }

    /// Moves what nothing has helped for too long. Evaluates all that wait: for now and then.
    pub fn flush(&mut self, now: Instant) {
        let due: Vec<ObjectKey> = self
            .pods
            .iter()
            .filter(
                |(_, waiting)| matches!(waiting.stage, Stage::Unschedulable { since } if since + FLUSH_AFTER <= now),
            )
            .map(|(key, _)| key.clone())
            .collect();
        for key in due {
            self.wake(&key, now, "UnschedulableTimeout");
        }
    }

    /// When a back-off ends next.
    pub fn next_due(&self) -> Option<Instant> {
        self.backoff.first().map(|(until, _)| *until)
    }

    pub fn depth(&self) -> Depth {
        self.stages.depth
    }

    /// From unschedulable to active, by way of the back-off that its last attempt began.
    fn wake(&mut self, key: &ObjectKey, now: Instant, event: &str) {
        let Some(waiting) = self.pods.get_mut(key) else { return };
        let Stage::Unschedulable { since } = waiting.stage else { return };
        let until = since + BACKOFF.after(waiting.attempts);
        if until <= now {
            return self.activate(key, event);
        }
        queued(event, "backoff");
        // Every change wakes a pod that an extender refused, and the extender is not to be asked at that rate.
        let after_error = waiting.failed.contains(&Plugin::Extender);
        self.stages.shift(waiting, Stage::Backoff { until, after_error });
        self.backoff.insert((until, key.clone()));
    }

    fn activate(&mut self, key: &ObjectKey, event: &str) {
        if let Some(waiting) = self.pods.get_mut(key) {
            queued(event, "active");
            self.stages.shift(waiting, Stage::Active);
            self.active.insert(active_key(waiting));
        }
    }
}

fn active_key(waiting: &Waiting) -> ActiveKey {
    (Reverse(waiting.pod.priority), waiting.number, waiting.pod.key.clone())
}

/// Whether an update of an unscheduled pod can make it fit: its conditions and annotations cannot.
fn decides_otherwise(old: &PodInfo, new: &PodInfo) -> bool {
    old.labels() != new.labels()
        || old.requests != new.requests
        || old.resource_claims() != new.resource_claims()
        || old.spec().tolerations != new.spec().tolerations
        || old.spec().node_selector != new.spec().node_selector
        || old.spec().affinity != new.spec().affinity
        || old.spec().scheduling_gates != new.spec().scheduling_gates
}

#[cfg(test)]
mod tests;
