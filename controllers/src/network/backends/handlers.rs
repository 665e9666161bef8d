//! Which Services a change of a pod concerns.

use k8s_openapi::api::core::v1::Service;
use keelson_client::informer::Informer;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::{addresses, selects};
use crate::framework::follow;
use crate::objects::{Pod, meta, pods};

/// Queues the Services that select a pod, or did, when anything changes that they show of it.
pub async fn follow_pods(
    pods: Informer<Pod>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let changed = |old: Option<&Pod>, new: &Pod| {
        if old.is_some_and(|old| {
            old.metadata.labels == new.metadata.labels
                && seen_by_services(old) == seen_by_services(new)
        }) {
            return;
        }
        for service in services.store().namespace(meta::namespace(&new.metadata)) {
            if old
                .into_iter()
                .chain([new])
                .any(|pod| selects(service, pod.metadata.labels.as_ref()))
            {
                queue.add(service.key());
            }
        }
    };
    follow::changes_beside(&pods, &services, &queue, changed).await;
}

/// All of a pod that its endpoint shows and that can change while it lives.
fn seen_by_services(pod: &Pod) -> (bool, bool, bool, &str, Vec<&str>) {
    (
        pods::is_ready(pod),
        pods::is_finished(pod),
        pod.metadata.deletion_timestamp.is_some(),
        pods::node_name(pod),
        addresses(pod),
    )
}
