//! The disruption controller: how many pods of an application may be taken away at a time.

mod plan;
mod reconcile;
mod size;
mod stale;

use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey, reference};

use crate::framework::{Context, Entry, entry, follow};
use crate::objects::{Pod, meta, pods};
use reconcile::Budgets;
use stale::Stale;

const WORKERS: usize = 2;

pub const ENTRY: Entry = Entry {
    name: "disruption-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let (queue, stale) = (context.queue(), context.queue());
    let pods: Informer<Pod> = context.informer();
    let budgets: Informer<PodDisruptionBudget> = context.own_informer(InformerOptions::default());
    let controller = Arc::new(Budgets::new(&context, budgets.clone()));
    tokio::join!(budgets.synced(), pods.synced(), controller.sizes.synced());
    context.start_workers(ENTRY.name, WORKERS, &queue, controller.clone());
    context.spawn_vital(ENTRY.name, follow::objects(budgets.clone(), queue.clone()));
    context.spawn_vital(
        ENTRY.name,
        follow_pods(pods.clone(), budgets, queue, controller),
    );
    let forgetting = Arc::new(Stale {
        client: context.client.clone(),
        pods: pods.clone(),
    });
    context.start_workers("stale-pod-disruption", 1, &stale, forgetting);
    context.spawn_vital(ENTRY.name, stale::follow_pods(pods, stale));
}

/// Without a selector a budget covers no pod, with an empty one every pod.
fn covers(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|selector| meta::selects(selector, pod.metadata.labels.as_ref()))
}

/// Queues the budgets that cover a pod, or did, when anything changes that they count.
async fn follow_pods(
    pods: Informer<Pod>,
    budgets: Informer<PodDisruptionBudget>,
    queue: WorkQueue<ObjectKey>,
    controller: Arc<Budgets>,
) {
    let counted = |pod: &Pod| {
        let owner = meta::controller_of(&pod.metadata).map(|owner| owner.uid.clone());
        (
            pods::is_ready(pod),
            pod.metadata.deletion_timestamp.is_some(),
            pod.metadata.labels.clone(),
            owner,
        )
    };
    let changed = |old: Option<&Pod>, new: &Pod| {
        if old.is_some_and(|old| counted(old) == counted(new)) {
            return;
        }
        let all = budgets.store();
        let namespace = meta::namespace(&new.metadata);
        let covering: Vec<_> = all
            .namespace(namespace)
            .filter(|budget| covers(budget, new))
            .collect();
        if let [first, _, ..] = covering.as_slice() {
            let (name, chosen) = (meta::name(&new.metadata), meta::name(&first.metadata));
            let message = format!(
                "Pod {namespace:?}/{name:?} matches multiple PodDisruptionBudgets.  Chose {chosen:?} arbitrarily."
            );
            controller
                .events
                .warning(&reference(new), "MultiplePodDisruptionBudgets", message);
        }
        let former = old.iter().flat_map(|old| {
            all.namespace(namespace)
                .filter(|budget| covers(budget, old))
        });
        covering
            .into_iter()
            .chain(former)
            .for_each(|budget| queue.add(budget.key()));
    };
    follow::changes_beside(&pods, &budgets, &queue, changed).await;
}
