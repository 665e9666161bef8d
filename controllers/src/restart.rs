//! The supervisor of one controller.
//!
//! An event handler that fails has missed changes, and shares queues, expectations and indexes with the rest of its controller.
//! So the whole controller is stopped and started anew. The caches stay, and no other controller notices.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use keelson_process::Shutdown;
use keelson_process::supervision::LoopSupervisor;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::context::Context;
use crate::entry::{Entry, Start};
use crate::options::Options;

type Panic = Box<dyn Any + Send>;

/// Runs the event handlers of one life of a controller, and tells of the first that fails. Cheap to clone.
#[derive(Clone, Default)]
pub struct Handlers(Arc<(Mutex<Option<Panic>>, Notify)>);

impl Handlers {
    /// Runs what the controller cannot do without, until the shutdown.
    pub fn spawn(&self, shutdown: &Shutdown, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        keelson_process::spawn(self.clone().run(shutdown.clone(), name, task.boxed()));
    }

    async fn run(self, shutdown: Shutdown, name: &'static str, task: futures::future::BoxFuture<'static, ()>) {
        let ended = shutdown.token().run_until_cancelled(AssertUnwindSafe(task).catch_unwind()).await;
        if let Some(ended) = ended.filter(|_| !shutdown.has_begun()) {
            let (failure, has_failed) = &*self.0;
            *failure.lock() =
                Some(ended.err().unwrap_or_else(|| Box::new(format!("an event handler of {name} ended"))));
            has_failed.notify_one();
        }
    }

    /// Continues the panic of a handler in the caller.
    async fn pass_on_failure(&self) {
        let (failure, has_failed) = &*self.0;
        has_failed.notified().await;
        let panic = failure.lock().take();
        std::panic::resume_unwind(panic.unwrap_or_else(|| Box::new(())))
    }
}

/// Keeps a controller running for as long as `shared` leads. `started` is told when it runs for the first time.
pub async fn keep(
    shared: Arc<Context>,
    entry: &Entry,
    options: Arc<Options>,
    first: Start,
    started: oneshot::Sender<()>,
) {
    let (mut first, mut started) = (Some(first), Some(started));
    let mut previous: Option<Arc<Context>> = None;
    let mut supervisor = LoopSupervisor::new(entry.name);
    loop {
        let life = async {
            if let Some(previous) = &previous {
                // Both lives have the same Lease, so nothing fences one from the other.
                previous.workers_ended().await;
                shared.catch_up().await;
            }
            let start = match first.take().map_or_else(|| (entry.prepare)(&options), |first| Ok(Some(first))) {
                Ok(Some(start)) => start,
                Ok(None) => return,
                Err(error) => std::panic::resume_unwind(Box::new(error.to_string())),
            };
            let context = previous.insert(Arc::new(shared.for_controller())).clone();
            let _stop = context.shutdown.token().clone().drop_guard();
            start(context.clone()).await;
            started.take().map(|started| started.send(()));
            context.handlers.pass_on_failure().await;
        };
        if supervisor.run(Box::pin(shared.shutdown.token().run_until_cancelled(life))).await.is_some() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_handler_that_panics_or_ends_fails_its_controller_but_not_one_that_is_stopped() {
        let failure_of = |task: futures::future::BoxFuture<'static, ()>, shutdown: Shutdown| async move {
            let handlers = Handlers::default();
            handlers.clone().run(shutdown, "example", task).await;
            AssertUnwindSafe(handlers.pass_on_failure()).catch_unwind().now_or_never().and_then(Result::err)
        };
        let panic = failure_of(async { panic!("asked to") }.boxed(), Shutdown::new()).await.expect("a failure");
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"asked to"));
        assert!(failure_of(async {}.boxed(), Shutdown::new()).await.is_some());
        let stopped = Shutdown::new();
        stopped.begin();
        assert!(failure_of(async {}.boxed(), stopped).await.is_none());
    }
}
