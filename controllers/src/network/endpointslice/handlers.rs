//! Which Services a change of a node concerns.

use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::hints::Mode;
use super::topology;
use crate::objects::nodes;

/// A node's zone is told with each of its endpoints; what a zone can bear decides about hints by
/// topology.
pub async fn follow_nodes(
    nodes: Informer<Node>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = nodes.subscribe();
    while let Some(event) = changes.next().await {
        let (old, new) = match event {
            Event::Applied { old, new } => (old, Some(new)),
            Event::Deleted(node) => (Some(node), None),
            Event::Resync => (None, None),
        };
        let zone = |node: &Option<_>| node.as_deref().and_then(nodes::zone).map(str::to_owned);
        let capacity = |node: &Option<_>| {
            node.as_deref()
                .and_then(topology::capacity)
                .map(|(zone, millis)| (zone.map(str::to_owned), millis))
        };
        let is_unclear = old.is_none() && new.is_none();
        let all = is_unclear || (new.is_some() && zone(&old) != zone(&new));
        if !all && capacity(&old) == capacity(&new) {
            continue;
        }
        for service in services
            .store()
            .values()
            .filter(|service| all || Mode::of(service) == Mode::Topology)
        {
            queue.add(service.key());
        }
    }
}
