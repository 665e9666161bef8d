//! The EndpointSlice controller: which pods a Service's traffic may go to.

mod fill;
mod handlers;
mod hints;
mod plan;
mod reconcile;
mod topology;

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use keelson_client::informer::Informer;

use crate::framework::{Context, Entry, entry, follow};
use crate::network::backends;
use crate::network::slices::{self, Writer};
use reconcile::EndpointSlices;

pub const ENTRY: Entry = Entry {
    name: "endpointslice-controller",
    prepare: |options| {
        let workers = options.concurrency.concurrent_service_endpoint_syncs;
        let limit = usize::from(options.max_endpoints_per_slice);
        entry::ready(move |context| start(context, workers, limit))
    },
};

/// Starts the controller with so many workers; no slice gets more than `limit` endpoints.
async fn start(context: Arc<Context>, workers: usize, limit: usize) {
    let queue = context.queue();
    let services: Informer<Service> = context.informer();
    let (slices, pods, nodes) = (context.informer(), context.informer(), context.informer());
    let writer = Arc::new(Writer::new(&context.client));
    let controller = Arc::new(EndpointSlices::new(&context, writer.clone(), limit));
    tokio::join!(
        services.synced(),
        slices.synced(),
        pods.synced(),
        nodes.synced()
    );
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(services.clone(), queue.clone()));
    context.spawn_vital(
        ENTRY.name,
        slices::follow(
            slices,
            services.clone(),
            queue.clone(),
            writer,
            plan::MANAGER,
        ),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_nodes(nodes, services.clone(), queue.clone()),
    );
    context.spawn_vital(ENTRY.name, backends::follow_pods(pods, services, queue));
}
