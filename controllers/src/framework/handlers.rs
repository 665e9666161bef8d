//! The event handlers of one life of a controller, as tasks whose failure is passed on.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use keelson_process::Shutdown;
use parking_lot::Mutex;
use tokio::sync::Notify;

type Panic = Box<dyn Any + Send>;

/// Runs the event handlers of one life of a controller, and tells of the first that fails. Cheap to
/// clone.
#[derive(Clone, Default)]
pub struct Handlers(Arc<(Mutex<Option<Panic>>, Notify)>);

impl Handlers {
    /// Runs what the controller cannot do without, until the shutdown.
    pub fn spawn(
        &self,
        shutdown: &Shutdown,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        keelson_process::spawn(self.clone().run(shutdown.clone(), name, task.boxed()));
    }

    async fn run(
        self,
        shutdown: Shutdown,
        name: &'static str,
        task: futures::future::BoxFuture<'static, ()>,
    ) {
        let ended = shutdown
            .token()
            .run_until_cancelled(AssertUnwindSafe(task).catch_unwind())
            .await;
        if let Some(ended) = ended.filter(|_| !shutdown.has_begun()) {
            let (failure, has_failed) = &*self.0;
            *failure.lock() = Some(
                ended
                    .err()
                    .unwrap_or_else(|| Box::new(format!("an event handler of {name} ended"))),
            );
            has_failed.notify_one();
        }
    }

    /// Continues the panic of a handler in the caller.
    pub async fn pass_on_failure(&self) {
        let (failure, has_failed) = &*self.0;
        has_failed.notified().await;
        let panic = failure.lock().take();
        std::panic::resume_unwind(panic.unwrap_or_else(|| Box::new(())))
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
            AssertUnwindSafe(handlers.pass_on_failure())
                .catch_unwind()
                .now_or_never()
                .and_then(Result::err)
        };
        let panic = failure_of(async { panic!("asked to") }.boxed(), Shutdown::new())
            .await
            .expect("a failure");
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"asked to"));
        assert!(
            failure_of(async {}.boxed(), Shutdown::new())
                .await
                .is_some()
        );
        let stopped = Shutdown::new();
        stopped.begin();
        assert!(failure_of(async {}.boxed(), stopped).await.is_none());
    }
}
