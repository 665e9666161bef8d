//! The garbage collector: what has lost its owners goes, what leaves takes its dependents along or
//! lets them go first.
//!
//! It watches the metadata of every kind that is served, keeps the graph of owners and dependents,
//! and examines what a change may concern. Whether an owner is absent is asked of the API server
//! itself before anything is deleted, and nothing is deleted that is not, in uid and version, what
//! was evaluated.

mod absent;
mod collect;
pub mod decide;
mod dependents;
pub mod graph;
pub mod identity;
mod monitors;

use std::sync::Arc;

use keelson_client::workqueue::WorkQueue;

use crate::framework::{Context, Entry, entry};
use collect::Collector;
use monitors::Monitors;

pub const CONTROLLER: &str = "garbage-collector-controller";

pub const ENTRY: Entry = Entry {
    name: CONTROLLER,
    prepare: |options| entry::with(options.concurrency.concurrent_gc_syncs, start),
};

async fn start(context: Arc<Context>, workers: usize) {
    let queue = WorkQueue::new();
    let collector = Arc::new(Collector::new(&context, queue.clone()));
    let mut monitors = Monitors::new(&context, collector.clone());
    // With half a graph, owners that were not seen yet would count as absent, and cost a live read
    // each.
    monitors.follow_served_kinds().await;
    collector.examine_everything();
    context.start_workers(CONTROLLER, workers, &queue, collector);
    context.spawn_vital(CONTROLLER, monitors.keep_up());
}
