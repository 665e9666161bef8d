//! Pods that wait for a node: ready to be tried, backing off, or waiting for something to change.
//!
//! Pure: the time is passed in. Pods with a higher priority are tried first, of equals the one that
//! waits longer. A pod that fits nowhere is left alone until an event may help it, at most five
//! minutes; then it backs off for a time that doubles with its attempts (1 s to 10 s) — unless
//! nothing else is to be tried, for then it need not wait.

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

/// The delay between a pod's scheduling attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// An unschedulable pod is tried again after this long whatever happened.
const FLUSH_AFTER: Duration = Duration::from_secs(300);

/// The part of the scheduling queue that a pod is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Active,
    /// The pod backs off until `until`. An idle scheduler may take it earlier, unless `after_error`
    /// is set.
    Backoff {
        until: Instant,
        after_error: bool,
    },
    /// No node fitted at `since`. The pod waits for a cluster event.
    Unschedulable {
        since: Instant,
    },
    /// The pod was popped, and a scheduling attempt is in progress.
    Trying,
    /// Scheduling gates hold it (KEP-3521).
    Gated,
}

/// A queued pod, with its stage and the history of its attempts.
struct Waiting {
    pod: Arc<PodInfo>,
    stage: Stage,
    /// The arrival number, which orders pods of equal priority.
    number: u64,
    attempts: u32,
    began: Option<Began>,
    /// The plugins that rejected the pod in its last attempt.
    failed: BTreeSet<Plugin>,
}

/// Orders the active queue: the highest priority first, then by arrival.
type ActiveKey = (Reverse<i32>, u64, ObjectKey);

/// The scheduling queue, which holds every pod that waits for a node.
#[derive(Default)]
pub struct Queue {
    pods: HashMap<ObjectKey, Waiting>,
    active: BTreeSet<ActiveKey>,
    backoff: BTreeSet<(Instant, ObjectKey)>,
    stages: Stages,
    next_number: u64,
}

/// The number of pods in each stage, and the keys of the unschedulable ones. They are updated with
/// each move, because the scheduler reads them after every message and must not scan a long queue.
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

    /// Counts a pod in its current stage.
    fn enter(&mut self, waiting: &Waiting) {
        *self.count_of(waiting.stage) += 1;
        if matches!(waiting.stage, Stage::Unschedulable { .. }) {
            self.unschedulable.insert(waiting.pod.key.clone());
        }
    }

    /// Stops counting a pod in its current stage.
    fn leave(&mut self, waiting: &Waiting) {
        *self.count_of(waiting.stage) -= 1;
        self.unschedulable.remove(&waiting.pod.key);
    }

    /// Moves a pod to `stage`, and updates the counts.
    fn move_to(&mut self, waiting: &mut Waiting, stage: Stage) {
        self.leave(waiting);
        waiting.stage = stage;
        self.enter(waiting);
    }
}

/// The number of pods in each part of the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Depth {
    pub active: usize,
    pub backoff: usize,
    pub unschedulable: usize,
    pub gated: usize,
}

impl Depth {
    /// Returns each count with its queue's name, for metrics.
    pub(crate) fn by_name(self) -> [(&'static str, usize); 4] {
        let Depth {
            active,
            backoff,
            unschedulable,
            gated,
        } = self;
        [
            ("active", active),
            ("backoff", backoff),
            ("unschedulable", unschedulable),
            ("gated", gated),
        ]
    }
}

fn is_gated(pod: &PodInfo) -> bool {
    pod.spec()
        .scheduling_gates
        .as_ref()
        .is_some_and(|gates| !gates.is_empty())
}

impl Queue {
    /// Adds a pod or updates a queued one. A gated or unschedulable pod becomes active if the
    /// update may let it be scheduled.
    pub fn set(&mut self, pod: Arc<PodInfo>) {
        let key = pod.key.clone();
        match self.pods.get_mut(&key) {
            Some(waiting) if waiting.pod.uid() == pod.uid() => {
                let stage = waiting.stage;
                let reordered = waiting.pod.priority != pod.priority;
                let changed = affects_scheduling(&waiting.pod, &pod);
                if stage == Stage::Active && reordered {
                    self.active.remove(&active_key(waiting));
                }
                waiting.pod = pod;
                match stage {
                    Stage::Active if reordered => {
                        self.active.insert(active_key(waiting));
                    }
                    Stage::Gated if !is_gated(&waiting.pod) => {
                        self.activate(&key, "UnschedulablePodUpdate")
                    }
                    Stage::Unschedulable { .. } if changed => {
                        self.activate(&key, "UnschedulablePodUpdate")
                    }
                    _ => {}
                }
            }
            _ => {
                self.remove(&key);
                let gated = is_gated(&pod);
                let number = self.next_number;
                self.next_number += 1;
                let waiting = Waiting {
                    pod,
                    stage: Stage::Gated,
                    number,
                    attempts: 0,
                    began: None,
                    failed: BTreeSet::new(),
                };
                self.stages.enter(&waiting);
                self.pods.insert(key.clone(), waiting);
                if !gated {
                    self.activate(&key, "UnschedulablePodAdd");
                }
            }
        }
    }

    /// Removes a pod from the queue, because it was deleted, bound, or assumed on a node.
    pub fn remove(&mut self, key: &ObjectKey) {
        let Some(waiting) = self.pods.remove(key) else {
            return;
        };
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

    /// Returns when the pod's first and latest attempts began, or `None` if it has had none.
    pub(crate) fn began(&self, key: &ObjectKey) -> Option<Began> {
        self.pods.get(key)?.began
    }

    /// Takes the next pod to schedule, and returns it with the number of this attempt.
    pub fn pop(&mut self, now: Instant) -> Option<(Arc<PodInfo>, u32)> {
        self.move_due(now);
        let key = match self.active.pop_first() {
            Some((_, _, key)) => key,
            None => self.pop_from_backoff()?,
        };
        let waiting = self.pods.get_mut(&key)?;
        self.stages.move_to(waiting, Stage::Trying);
        waiting.attempts += 1;
        waiting.began = Some(Began {
            first: waiting.began.map_or(now, |began| began.first),
            last: now,
        });
        Some((waiting.pod.clone(), waiting.attempts))
    }

    /// Takes a pod out of its back-off early, for a scheduler that is otherwise idle. Pods that
    /// back off after an error are skipped.
    fn pop_from_backoff(&mut self) -> Option<ObjectKey> {
        let pods = &self.pods;
        let entry = self.backoff.iter().find(|(_, key)| {
            let stage = pods.get(key).map(|waiting| waiting.stage);
            matches!(
                stage,
                Some(Stage::Backoff {
                    after_error: false,
                    ..
                })
            )
        })?;
        let entry = entry.clone();
        self.backoff.remove(&entry);
        Some(entry.1)
    }

    /// Marks a pod as unschedulable, and remembers the plugins that rejected it.
    pub fn unschedulable(&mut self, key: &ObjectKey, failed: BTreeSet<Plugin>, now: Instant) {
        if let Some(waiting) = self.pods.get_mut(key) {
            self.stages
                .move_to(waiting, Stage::Unschedulable { since: now });
            waiting.failed = failed;
            queued("ScheduleAttemptFailure", "unschedulable");
        }
    }

    /// Requeues a pod with a back-off, after an error such as a failed binding.
    pub fn failed(&mut self, pod: Arc<PodInfo>, attempts: u32, now: Instant) {
        let key = pod.key.clone();
        self.set(pod);
        if let Some(waiting) = self.pods.get_mut(&key) {
            if waiting.stage == Stage::Active {
                self.active.remove(&active_key(waiting));
            }
            waiting.attempts = waiting.attempts.max(attempts);
            let until = now + BACKOFF.after(waiting.attempts);
            self.stages.move_to(
                waiting,
                Stage::Backoff {
                    until,
                    after_error: true,
                },
            );
            queued("ScheduleAttemptFailure", "backoff");
            self.backoff.insert((until, key));
        }
    }

    /// Requeues the unschedulable pods that a cluster event may help. `helps` gets each pod and the
    /// plugins that rejected it.
    pub fn release(&mut self, now: Instant, helps: impl Fn(&PodInfo, &BTreeSet<Plugin>) -> bool) {
        let is_helped = |key: &&ObjectKey| {
            self.pods
                .get(*key)
                .is_some_and(|waiting| helps(&waiting.pod, &waiting.failed))
        };
        let keys: Vec<ObjectKey> = self
            .stages
            .unschedulable
            .iter()
            .filter(is_helped)
            .cloned()
            .collect();
        for key in keys {
            self.wake(&key, now, "ClusterEvent");
        }
    }

    /// Moves the pods whose back-off has ended to the active queue.
    pub fn move_due(&mut self, now: Instant) {
        while let Some((until, key)) = self.backoff.first().cloned() {
            if until > now {
                break;
            }
            self.backoff.pop_first();
            self.activate(&key, "BackoffComplete");
        }
    }

    /// Requeues the pods that have been unschedulable for five minutes. It scans the whole queue,
    /// so it should be called rarely.
    pub fn flush(&mut self, now: Instant) {
        let mut due = Vec::new();
        for (key, waiting) in &self.pods {
            if matches!(waiting.stage, Stage::Unschedulable { since } if since + FLUSH_AFTER <= now)
            {
                due.push(key.clone());
            }
        }
        for key in due {
            self.wake(&key, now, "UnschedulableTimeout");
        }
    }

    /// Returns when the earliest back-off ends.
    pub fn next_due(&self) -> Option<Instant> {
        self.backoff.first().map(|(until, _)| *until)
    }

    pub fn depth(&self) -> Depth {
        self.stages.depth
    }

    /// Moves an unschedulable pod to the active queue, or to the back-off queue if its last attempt
    /// was too recent.
    fn wake(&mut self, key: &ObjectKey, now: Instant, event: &str) {
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        let Stage::Unschedulable { since } = waiting.stage else {
            return;
        };
        let until = since + BACKOFF.after(waiting.attempts);
        if until <= now {
            return self.activate(key, event);
        }
        queued(event, "backoff");
        // Every cluster event wakes a pod that an extender rejected, and the extender must not be
        // called at that rate.
        let after_error = waiting.failed.contains(&Plugin::Extender);
        self.stages
            .move_to(waiting, Stage::Backoff { until, after_error });
        self.backoff.insert((until, key.clone()));
    }

    /// Moves a pod to the active queue. `event` is the reason, for the metrics.
    fn activate(&mut self, key: &ObjectKey, event: &str) {
        if let Some(waiting) = self.pods.get_mut(key) {
            queued(event, "active");
            self.stages.move_to(waiting, Stage::Active);
            self.active.insert(active_key(waiting));
        }
    }
}

fn active_key(waiting: &Waiting) -> ActiveKey {
    (
        Reverse(waiting.pod.priority),
        waiting.number,
        waiting.pod.key.clone(),
    )
}

/// Returns true if an update changes something that the filters read. Conditions and annotations do
/// not count.
fn affects_scheduling(old: &PodInfo, new: &PodInfo) -> bool {
    old.labels() != new.labels()
        || old.requests != new.requests
        || old.resource_claims() != new.resource_claims()
        || old.device_classes() != new.device_classes()
        || old.spec().tolerations != new.spec().tolerations
        || old.spec().node_selector != new.spec().node_selector
        || old.spec().affinity != new.spec().affinity
        || old.spec().scheduling_gates != new.spec().scheduling_gates
}

#[cfg(test)]
mod tests;
