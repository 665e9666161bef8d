//! The StatefulSet controller: pods that keep their names and their storage.

mod identity;
pub mod plan;
mod reconcile;
pub mod storage;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::informer::Informer;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::framework::{Context, Entry, Shared, entry, follow};
use crate::objects::Pod;
use crate::workloads::owners::{self, Workload};
use reconcile::StatefulSets;

pub const ENTRY: Entry = Entry {
    name: "statefulset-controller",
    prepare: |options| entry::with(options.concurrency.concurrent_statefulset_syncs, start),
};

impl Shared for StatefulSet {}

impl Workload for StatefulSet {
    fn selector(&self) -> Option<&LabelSelector> {
        Some(&self.spec.selector)
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or(0)
    }
}

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let (sets, pods): (Informer<StatefulSet>, Informer<Pod>) =
        (context.informer(), context.informer());
    let controller = Arc::new(StatefulSets::new(&context));
    let expectations = controller.expectations.clone();
    // Nothing is planned on half a view: the first keys are worked on when all caches are complete.
    tokio::join!(sets.synced(), pods.synced());
    context.informer::<ControllerRevision>().synced().await;
    let claims: Informer<PersistentVolumeClaim> = context.informer();
    claims.synced().await;
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(
        ENTRY.name,
        follow_claims(claims, sets.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        owners::follow_owners(sets.clone(), queue.clone(), expectations.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        owners::follow_pods(pods, sets, queue, expectations),
    );
}

/// Queues the sets that may have to make a claim anew, or to change its owners.
async fn follow_claims(
    claims: Informer<PersistentVolumeClaim>,
    sets: Informer<StatefulSet>,
    queue: WorkQueue<ObjectKey>,
) {
    let changed = |old: Option<&PersistentVolumeClaim>, new: &PersistentVolumeClaim| {
        if old.is_none_or(|old| old.metadata.owner_references != new.metadata.owner_references) {
            let (claim, sets) = (new.key(), sets.store());
            let keys = sets.namespace(&claim.namespace).map(|set| set.key());
            keys.filter(|set| claim.name.contains(&*set.name))
                .for_each(|set| queue.add(set));
        }
    };
    follow::changes(&claims, &sets, &queue, changed).await;
}
