//! The frame around every controller: a queue of keys, supervised workers that reconcile them, and
//! event handlers that turn what informers show into keys.
//!
//! A key is worked on by one worker at a time. One that fails comes again after a back-off that
//! grows, also if the worker panicked over it. No key is worked on before the controller's caches
//! show all that it has written.

use std::fmt::Display;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use keelson_client::informer::OwnWrites;
use keelson_client::workqueue::{Key, Work, WorkQueue};
use keelson_process::supervision::{Actor, Escalation, Spec, supervise};
use keelson_process::{BoxError, Process, Shutdown};
use tokio::sync::{OwnedSemaphorePermit, RwLock, Semaphore};

use crate::framework::handlers::Handlers;
use crate::framework::telemetry::Reconciliations;

/// A worker waits so long for the caches before it gives its key back.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// What reconciles one key.
pub trait Reconciler: Send + Sync + 'static {
    type Key: Key + Display;

    /// Brings what the key names closer to what it should be. A time asks to be called again then,
    /// whatever happens.
    fn reconcile(
        &self,
        key: &Self::Key,
    ) -> impl Future<Output = Result<Option<Duration>, Error>> + Send;
}

/// A [`Reconciler`] whose type is erased, so that the workers are compiled for each type of key and
/// not for each controller.
pub trait AnyReconciler<K>: Send + Sync {
    fn reconcile_key<'a>(&'a self, key: &'a K) -> BoxFuture<'a, Result<Option<Duration>, Error>>;
}

impl<R: Reconciler> AnyReconciler<R::Key> for R {
    fn reconcile_key<'a>(
        &'a self,
        key: &'a R::Key,
    ) -> BoxFuture<'a, Result<Option<Duration>, Error>> {
        Box::pin(self.reconcile(key))
    }
}

/// Why a key was not reconciled this time.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] keelson_client::Error),
    /// The view was too old to act on, or the world changed meanwhile: try again.
    #[error("{0}")]
    Again(String),
}

impl Error {
    /// Whether there is nothing to try again: the namespace is going, and its content with it.
    fn is_final(&self) -> bool {
        matches!(self, Self::Client(error) if error.is_namespace_terminating())
    }

    /// Whether this is the ordinary course of things under concurrency, and no news for the log.
    fn is_routine(&self) -> bool {
        match self {
            Self::Client(error) => {
                error.is_conflict() || error.is_not_found() || error.is_already_exists()
            }
            Self::Again(_) => true,
        }
    }
}

/// What the workers of one controller share.
#[derive(Clone)]
pub struct Frame {
    pub name: &'static str,
    pub process: Process,
    pub shutdown: Shutdown,
    pub handlers: Handlers,
    pub writes: OwnWrites,
    pub at_work: Arc<RwLock<()>>,
    pub metrics: Reconciliations,
}

/// Starts `count` supervised workers that reconcile what the queue hands out, until the shutdown.
pub fn start<K: Key + Display>(
    frame: Frame,
    count: usize,
    queue: &WorkQueue<K>,
    reconciler: Arc<dyn AnyReconciler<K>>,
) {
    let name = frame.name;
    for number in 0..count.max(1) {
        let worker = Worker {
            reconciler: reconciler.clone(),
            frame: frame.clone(),
        };
        let spec = Spec::new(format!("{name}/{number}"))
            .mailbox_capacity(1)
            .stuck_after(Duration::from_secs(300));
        // A worker that fails again and again closes its inbox, and its controller is started anew.
        let inbox = supervise(
            &frame.process,
            spec.escalation(Escalation::StopActor),
            move || worker.clone(),
        );
        let queue = queue.clone();
        frame.handlers.spawn(&frame.shutdown, name, async move {
            // One task at a time, so that no key waits behind a busy worker while another is idle.
            let idle = Arc::new(Semaphore::new(1));
            loop {
                let permit = idle
                    .clone()
                    .acquire_owned()
                    .await
                    .expect("the semaphore is never closed");
                let Some(work) = queue.get().await else {
                    return;
                };
                let task = Task {
                    work,
                    queue: queue.clone(),
                    finished: false,
                    _permit: permit,
                };
                if inbox.send(task).await.is_err() {
                    return;
                }
            }
        });
    }
}

/// A key on its way through a worker. Dropped unfinished, it goes back to the queue.
struct Task<K: Key> {
    work: Work<K>,
    queue: WorkQueue<K>,
    finished: bool,
    _permit: OwnedSemaphorePermit,
}

impl<K: Key> Drop for Task<K> {
    fn drop(&mut self) {
        if !self.finished {
            self.queue.add_rate_limited(self.work.clone());
        }
    }
}

#[derive(Clone)]
struct Worker<K> {
    reconciler: Arc<dyn AnyReconciler<K>>,
    frame: Frame,
}

impl<K: Key + Display> Actor for Worker<K> {
    type Message = Task<K>;

    async fn handle(&mut self, mut task: Task<K>) -> Result<(), BoxError> {
        let Frame {
            name,
            shutdown,
            writes,
            at_work,
            metrics,
            ..
        } = &self.frame;
        let visible = shutdown
            .token()
            .run_until_cancelled(tokio::time::timeout(STALE_AFTER, writes.visible()))
            .await;
        let _at_work = at_work.read().await;
        let Some(visible) = visible.filter(|_| !shutdown.has_begun()) else {
            return Ok(());
        };
        let begun = Instant::now();
        let outcome = match visible {
            Ok(Ok(())) => self.reconciler.reconcile_key(&task.work).await,
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(Error::Again(
                "the caches do not show this controller's own writes yet".to_owned(),
            )),
        };
        metrics.record(name, begun.elapsed(), outcome.is_ok());
        match outcome {
            Ok(again) => {
                task.finished = true;
                task.queue.forget(&task.work);
                if let Some(delay) = again {
                    task.queue.add_after(task.work.clone(), delay);
                }
            }
            Err(error) if error.is_final() => {
                task.finished = true;
                task.queue.forget(&task.work);
            }
            Err(error) if error.is_routine() => {
                tracing::debug!(controller = name, key = %*task.work, %error, "reconciling again");
            }
            Err(error) => {
                tracing::warn!(controller = name, key = %*task.work, %error, "cannot reconcile, trying again");
            }
        }
        Ok(())
    }
}
