//! Which Deployments a change concerns.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::informer::{Event, Informer, index};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::read;
use crate::framework::follow;
use crate::objects::{Pod, meta};

/// The Deployment that controls the object, if it is the very one that the object names.
fn owner(deployments: &Informer<Deployment>, object: &ObjectMeta) -> Option<Arc<Deployment>> {
    let reference = meta::controller_of(object).filter(|owner| owner.kind == "Deployment")?;
    let deployment = deployments.get(meta::namespace(object), &reference.name)?;
    (meta::uid(&deployment.metadata) == reference.uid).then_some(deployment)
}

pub async fn follow_sets(
    sets: Informer<ReplicaSet>,
    deployments: Informer<Deployment>,
    queue: WorkQueue<ObjectKey>,
) {
    let changed = |old: Option<&ReplicaSet>, new: &ReplicaSet| {
        for deployment in old
            .into_iter()
            .chain([new])
            .filter_map(|set| owner(&deployments, &set.metadata))
        {
            queue.add(deployment.key());
        }
        if meta::controller_of(&new.metadata).is_none() {
            offer(new, &deployments, &queue);
        }
    };
    follow::changes(&sets, &deployments, &queue, changed).await;
}

/// A ReplicaSet that nobody controls may fit a Deployment.
fn offer(set: &ReplicaSet, deployments: &Informer<Deployment>, queue: &WorkQueue<ObjectKey>) {
    for deployment in deployments
        .store()
        .namespace(meta::namespace(&set.metadata))
    {
        if meta::selects(&deployment.spec.selector, set.metadata.labels.as_ref()) {
            queue.add(deployment.key());
        }
    }
}

/// A Deployment that recreates waits for its last old pod to go.
pub async fn follow_pods(
    pods: Informer<Pod>,
    sets: Informer<ReplicaSet>,
    deployments: Informer<Deployment>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = pods.subscribe_to(|pod| {
        meta::controller_of(&pod.metadata).is_some_and(|owner| owner.kind == "ReplicaSet")
    });
    while let Some(event) = changes.next().await {
        let pod = match event {
            Event::Deleted(pod) => pod,
            Event::Applied { new, .. } if crate::objects::pods::is_finished(&new) => new,
            Event::Applied { .. } => continue,
            Event::Resync => {
                follow::all(&deployments, &queue);
                continue;
            }
        };
        let set = meta::controller_of(&pod.metadata)
            .and_then(|reference| sets.get(meta::namespace(&pod.metadata), &reference.name));
        let Some(deployment) = set.and_then(|set| owner(&deployments, &set.metadata)) else {
            continue;
        };
        let siblings = sets.by_index(index::OWNER, meta::uid(&deployment.metadata));
        let store = pods.store();
        let is_last = siblings.iter().all(|set| {
            store
                .by_index(index::OWNER, meta::uid(&set.metadata))
                .all(|pod| crate::objects::pods::is_finished(pod))
        });
        if is_last && !read::is_rolling(&deployment) {
            queue.add(deployment.key());
        }
    }
}
