//! The Endpoints controller: the older form of a Service's endpoints, for those who read it still.

mod components;
mod handlers;
mod plan;
mod reconcile;
mod subsets;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use keelson_client::informer::Informer;

use crate::framework::{Context, Entry, entry, follow};
use crate::network::backends;
use reconcile::EndpointsReconciler;

pub use handlers::LEADER;
pub use plan::is_generated;

pub const ENTRY: Entry = Entry {
    name: "endpoints-controller",
    prepare: |options| entry::with(options.concurrency.concurrent_endpoint_syncs, start),
};

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let services: Informer<Service> = context.informer();
    let (endpoints, pods) = (context.informer::<Endpoints>(), context.informer());
    let controller = Arc::new(EndpointsReconciler::new(&context));
    let slices = context.informer();
    tokio::join!(
        services.synced(),
        endpoints.synced(),
        pods.synced(),
        slices.synced()
    );
    context.start_workers(ENTRY.name, workers, &queue, controller);
    handlers::add_leftovers(&endpoints, &services, &queue);
    context.spawn_vital(ENTRY.name, follow::objects(services.clone(), queue.clone()));
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_endpoints(endpoints, services.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_metrics_slices(slices, services.clone(), queue.clone()),
    );
    context.spawn_vital(ENTRY.name, backends::follow_pods(pods, services, queue));
}
