//! Services of type LoadBalancer where no cloud gives them an address: they get one from the
//! address pools, or without pools those of the nodes, which take in their traffic under the
//! Service's own ports. A Service that another load balancer serves is left to that one.
//!
//! A Service of any type gets a condition while another has an address and port that it asks for.

mod handlers;
mod others;
mod plan;
mod pools;
mod reconcile;
mod requests;
mod rivals;
mod selection;

use std::sync::Arc;

use keelson_client::address_pools;
use keelson_client::informer::InformerOptions;

use crate::framework::{Context, Entry, entry};
use reconcile::Balancers;

pub const ENTRY: Entry = Entry {
    name: "service-lb-controller",
    prepare: |options| {
        entry::with(
            (
                options.concurrency.concurrent_service_syncs,
                options.nodes.load_balancer,
            ),
            start,
        )
    },
};

async fn start(context: Arc<Context>, (workers, is_enabled): (usize, bool)) {
    let queue = context.queue();
    let (services, nodes, slices) = (context.informer(), context.informer(), context.informer());
    let pool_config = context.own_informer(address_pools::informer_options());
    let by_name = format!("metadata.name={}", others::METALLB_WEBHOOKS);
    let metallb = context.own_informer(InformerOptions::default().fields(by_name));
    let controller = Arc::new(Balancers::new(
        &context,
        is_enabled,
        pool_config.clone(),
        metallb.clone(),
    ));
    tokio::join!(
        pool_config.synced(),
        metallb.synced(),
        services.synced(),
        nodes.synced(),
        slices.synced()
    );
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_services(services.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_setting(pool_config, services.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_setting(metallb, services.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_nodes(nodes, services.clone(), queue.clone()),
    );
    context.spawn_vital(ENTRY.name, handlers::follow_slices(slices, services, queue));
}
