//! The DaemonSet controller: a pod on every node that fits.

mod handlers;
pub mod node;
pub mod plan;
mod reconcile;
mod rollout;
mod status;
pub mod view;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::informer::Informer;

use crate::framework::{Context, Entry, Shared, entry};
use crate::objects::Pod;
use crate::workloads::owners::{self, Workload};
use reconcile::DaemonSets;

pub const ENTRY: Entry = Entry {
    name: "daemonset-controller",
    prepare: |options| entry::with(options.concurrency.concurrent_daemonset_syncs, start),
};

impl Shared for DaemonSet {}

impl Workload for DaemonSet {
    fn selector(&self) -> Option<&LabelSelector> {
        Some(&self.spec.selector)
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or(0)
    }
}

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let (sets, pods): (Informer<DaemonSet>, Informer<Pod>) =
        (context.informer(), context.informer());
    let nodes: Informer<Node> = context.informer();
    let controller = Arc::new(DaemonSets::new(&context));
    let expectations = controller.control.expectations.clone();
    // Nothing is planned on half a view: the first keys are worked on when all caches are complete.
    tokio::join!(sets.synced(), pods.synced(), nodes.synced());
    context.informer::<ControllerRevision>().synced().await;
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(
        ENTRY.name,
        owners::follow_owners(sets.clone(), queue.clone(), expectations.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_nodes(nodes, sets.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        owners::follow_pods(pods, sets, queue, expectations),
    );
}
