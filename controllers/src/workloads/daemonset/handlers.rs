//! Which DaemonSets a change of a node concerns.

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::node::{self, Verdict};
use crate::framework::follow;

/// Queues the sets to which the node became something else.
pub async fn follow_nodes(
    nodes: Informer<Node>,
    sets: Informer<DaemonSet>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = nodes.subscribe();
    while let Some(event) = changes.next().await {
        let (old, new) = match event {
            Event::Applied { old, new } => (old, Some(new)),
            Event::Deleted(node) => (Some(node), None),
            Event::Resync => {
                follow::all(&sets, &queue);
                continue;
            }
        };
        for set in sets.store().values() {
            let spec = &set.spec;
            let evaluate = |node: &Option<_>| {
                node.as_deref().map_or(Verdict::Refuses, |node| {
                    node::evaluate(&spec.template, node)
                })
            };
            if evaluate(&old) != evaluate(&new) {
                queue.add(set.key());
            }
        }
    }
}
