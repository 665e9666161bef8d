//! The jobs that run, one for a record at most, and the pauses between two runs of the same step.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::JoinHandle;

use super::failure;
use super::job::Job;
use super::schedule::{Slots, Step};
use super::time::{self, HOUR, MINUTE, Time};
use super::work::Work;

/// Short, because these pauses are about the cluster's own API. The back-off at the ACME server is
/// in the record.
const FIRST_PAUSE: Time = 2;
const LAST_PAUSE: Time = MINUTE;
/// Tidying may call a DNS provider.
const LAST_PAUSE_OF_TIDYING: Time = 10 * MINUTE;

struct Running {
    step: Step,
    namespace: String,
    task: JoinHandle<()>,
    outcome: oneshot::Receiver<Result<(), String>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// After a success too: a step that has to be repeated at once, because something undoes it, must
/// not spin.
#[derive(Default)]
pub struct Pause {
    count: usize,
    pub until: Time,
    pub error: Option<String>,
}

#[derive(Default)]
pub struct Tasks {
    /// The running jobs, keyed by record name.
    running: HashMap<String, Running>,
    pauses: HashMap<(String, Step), Pause>,
    /// When each namespace last had a job started.
    turns: HashMap<String, Time>,
}

impl Tasks {
    pub fn running(&self, name: &str) -> Option<Step> {
        self.running.get(name).map(|running| running.step)
    }

    pub fn pause(&self, name: &str, step: Step) -> Option<&Pause> {
        self.pauses.get(&(name.to_owned(), step))
    }

    pub fn end_pauses(&mut self) {
        self.pauses
            .values_mut()
            .for_each(|pause| (pause.count, pause.until) = (0, time::now()));
    }

    pub fn last_turn(&self, namespace: &str) -> Time {
        self.turns.get(namespace).copied().unwrap_or(0)
    }

    pub fn slots(&self) -> Slots {
        let mut slots = Slots::default();
        self.running
            .values()
            .for_each(|running| slots.take(&running.namespace));
        slots
    }

    /// Takes in the jobs that have ended, and stops those for certificates that nobody may have any
    /// more.
    pub fn collect(&mut self, is_wanted: impl Fn(&str) -> bool, now: Time) {
        self.pauses.retain(|_, pause| pause.until > now - HOUR);
        self.turns.retain(|_, time| *time > now - HOUR);
        self.running.retain(|name, running| {
            let (step, outcome) = match running.outcome.try_recv() {
                Ok(outcome) => (running.step, outcome),
                Err(TryRecvError::Empty) if running.step > Step::Order || is_wanted(name) => {
                    return true;
                }
                // A TXT record may be on its way to the provider, and has to arrive before it is
                // removed.
                Err(_) => (Step::Tidy, Ok(())),
            };
            let pause = self.pauses.entry((name.clone(), step)).or_default();
            let last = if step == Step::Tidy && outcome.is_err() {
                LAST_PAUSE_OF_TIDYING
            } else {
                LAST_PAUSE
            };
            // The first failure after successes is tried again soon.
            pause.count = if pause.error.is_some() == outcome.is_err() {
                pause.count + 1
            } else {
                1
            };
            (pause.until, pause.error) = (
                now + time::backoff(FIRST_PAUSE, last, pause.count),
                outcome.err(),
            );
            false
        });
    }

    pub fn start(&mut self, job: Job, step: Step, work: Work, namespace: String, now: Time) {
        let ((sender, outcome), name) = (oneshot::channel(), job.name.clone());
        let task = keelson_process::spawn(async move {
            let (watcher, run) = (
                &job.shared.watcher,
                AssertUnwindSafe(job.run(work)).catch_unwind(),
            );
            let Some(outcome) = watcher.shutdown.token().run_until_cancelled(run).await else {
                return;
            };
            let outcome = outcome.unwrap_or_else(|_| Err("the ACME client panicked".into()));
            let outcome =
                outcome.map_err(|error| failure::describe(&error, &job.settings.confidential));
            if let Err(error) = &outcome {
                tracing::warn!(
                    record = job.name,
                    ?step,
                    error,
                    "a step of an ACME order failed, and will be repeated"
                );
            }
            // Nobody may want it any more.
            let _ = sender.send(outcome);
            (watcher.wake)();
        });
        self.turns.insert(namespace.clone(), now);
        self.running.insert(
            name,
            Running {
                step,
                namespace,
                task,
                outcome,
            },
        );
    }
}
