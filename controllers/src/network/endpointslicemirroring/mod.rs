//! The mirroring of Endpoints that people make for Services without a selector: who reads
//! EndpointSlices only finds them there too.

mod handlers;
mod plan;
mod reconcile;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Service};

use crate::framework::{Context, Entry, entry};
use crate::network::slices::{self, Writer};
use reconcile::Mirror;

pub const ENTRY: Entry = Entry {
    name: "endpointslice-mirroring-controller",
    prepare: |options| {
        let workers = options
            .concurrency
            .mirroring_concurrent_service_endpoint_syncs;
        let limit = usize::from(options.mirroring_max_endpoints_per_subset);
        entry::ready(move |context| start(context, workers, limit))
    },
};

/// Starts the controller with so many workers; of each subset so many addresses are mirrored.
async fn start(context: Arc<Context>, workers: usize, limit: usize) {
    let queue = context.queue();
    let (endpoints, services) = (
        context.informer::<Endpoints>(),
        context.informer::<Service>(),
    );
    let slices = context.informer();
    let writer = Arc::new(Writer::new(&context.client));
    let controller = Arc::new(Mirror::new(&context, writer.clone(), limit));
    tokio::join!(endpoints.synced(), services.synced(), slices.synced());
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_endpoints(endpoints.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_services(services, endpoints.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        slices::follow(slices, endpoints, queue, writer, plan::MANAGER),
    );
}
