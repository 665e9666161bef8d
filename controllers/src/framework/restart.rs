//! The supervisor of one controller.
//!
//! An event handler that fails has missed changes, and shares queues, expectations and indexes with
//! the rest of its controller. So the whole controller is stopped and started anew. The caches
//! stay, and no other controller notices.

use std::sync::Arc;

use keelson_process::supervision::LoopSupervisor;
use tokio::sync::oneshot;

use crate::framework::context::Context;
use crate::framework::entry::{Entry, Start};
use crate::options::Options;

/// Keeps a controller running for as long as `shared` leads. `started` is told when it runs for the
/// first time.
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
            let start = match first
                .take()
                .map_or_else(|| (entry.prepare)(&options), |first| Ok(Some(first)))
            {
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
        if supervisor
            .run(Box::pin(shared.shutdown.token().run_until_cancelled(life)))
            .await
            .is_some()
        {
            return;
        }
    }
}
