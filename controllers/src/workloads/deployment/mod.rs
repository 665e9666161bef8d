//! The Deployment controller: declarative updates of pods, by way of one ReplicaSet for each
//! template.

mod annotations;
#[cfg(test)]
mod fixtures;
mod handlers;
pub mod plan;
mod read;
mod reconcile;
pub mod rollout;
mod scaling;
mod status;
mod strategies;

use std::sync::Arc;

use crate::framework::{Context, Entry, entry, follow};
use reconcile::Deployments;

pub const CONTROLLER: &str = "deployment-controller";

pub const ENTRY: Entry = Entry {
    name: CONTROLLER,
    prepare: |options| entry::with(options.concurrency.concurrent_deployment_syncs, start),
};

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let (deployments, sets, pods) = (context.informer(), context.informer(), context.informer());
    let controller = Arc::new(Deployments::new(&context));
    // Nothing is planned on half a view: the first keys are worked on when all caches are complete.
    tokio::join!(deployments.synced(), sets.synced(), pods.synced());
    context.start_workers(CONTROLLER, workers, &queue, controller);
    context.spawn_vital(
        CONTROLLER,
        follow::objects(deployments.clone(), queue.clone()),
    );
    context.spawn_vital(
        CONTROLLER,
        handlers::follow_sets(sets.clone(), deployments.clone(), queue.clone()),
    );
    context.spawn_vital(
        CONTROLLER,
        handlers::follow_pods(pods, sets, deployments, queue),
    );
}
