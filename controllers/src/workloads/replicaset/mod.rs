//! The ReplicaSet controller: as many pods as a ReplicaSet asks for.

#[cfg(test)]
mod fixtures;
pub mod plan;
pub mod rank;
mod reconcile;

use std::borrow::Cow;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::informer::Informer;

use crate::framework::{Context, Entry, entry};
use crate::objects::Pod;
use crate::workloads::owners::{self, Workload};
use reconcile::ReplicaSets;

pub const ENTRY: Entry = Entry {
    name: ReplicaSet::CONTROLLER,
    prepare: |options| {
        entry::with(
            options.concurrency.concurrent_replicaset_syncs,
            start::<ReplicaSet>,
        )
    },
};

/// A kind that keeps up a number of equal pods: a ReplicaSet, or what can be seen as one.
pub trait Replicated: Workload {
    const CONTROLLER: &'static str;
    /// The component name under which this controller reports events.
    const REPORTER: &'static str;

    fn as_set(&self) -> Cow<'_, ReplicaSet>;

    /// Takes out of a status what the kind's own does not have.
    fn trim(_status: &mut ReplicaSetStatus) {}
}

impl Replicated for ReplicaSet {
    const CONTROLLER: &'static str = "replicaset-controller";
    const REPORTER: &'static str = Self::CONTROLLER;

    fn as_set(&self) -> Cow<'_, ReplicaSet> {
        Cow::Borrowed(self)
    }
}

impl Workload for ReplicaSet {
    fn selector(&self) -> Option<&LabelSelector> {
        Some(&self.spec.selector)
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or(0)
    }
}

pub async fn start<O: Replicated>(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let (sets, pods): (Informer<O>, Informer<Pod>) = (context.informer(), context.informer());
    let controller = Arc::new(ReplicaSets::<O>::new(&context));
    let expectations = controller.control.expectations.clone();
    // Nothing is planned on half a view: the first keys are worked on when both caches are
    // complete.
    tokio::join!(sets.synced(), pods.synced());
    context.start_workers(O::CONTROLLER, workers, &queue, controller);
    context.spawn_vital(
        O::CONTROLLER,
        owners::follow_owners(sets.clone(), queue.clone(), expectations.clone()),
    );
    context.spawn_vital(
        O::CONTROLLER,
        owners::follow_pods(pods, sets, queue, expectations),
    );
}
