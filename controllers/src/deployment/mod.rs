//! The Deployment controller: declarative updates of pods, by way of one ReplicaSet for each template.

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

use crate::context::Context;
use crate::entry::{self, Entry};
use reconcile::Deployments;

pub const CONTROLLER: &str = "deployment-controller";

pub const ENTRY: Entry = Entry {
    name: CONTROLLER,
    prepare: |options| {
        let workers = options.concurrency.concurrent_deployment_syncs;
        entry::ready(move |context| async move { start(&context, workers).await })
    },
};

/// Starts the controller with so many workers.
pub async fn start(context: &Context, workers: usize) {
    let queue = context.queue();
    let (deployments, sets, pods) = (context.informer(), context.informer(), context.informer());
    let controller = Arc::new(Deployments::new(context));
    // Nothing is planned on half a view: the first keys are worked on when all caches are complete.
    deployments.synced().await;
    sets.synced().await;
    pods.synced().await;
    context.start_workers(CONTROLLER, workers, &queue, controller);
    context.spawn_vital(CONTROLLER, handlers::follow_deployments(deployments.clone(), queue.clone()));
    context.spawn_vital(CONTROLLER, handlers::follow_sets(sets.clone(), deployments.clone(), queue.clone()));
    context.spawn_vital(CONTROLLER, handlers::follow_pods(pods, sets, deployments, queue));
}
