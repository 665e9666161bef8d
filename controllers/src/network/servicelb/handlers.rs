//! Which Services with external addresses a change concerns.

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey, cloud};

use super::reconcile::conflict_of;
use super::{plan, selection};
use crate::network::slices;
use crate::objects::meta;

fn add_all(services: &Informer<Service>, queue: &WorkQueue<ObjectKey>) {
    for service in services
        .store()
        .values()
        .filter(|service| plan::has_claims(service) || conflict_of(service).is_some())
    {
        queue.add(service.key());
    }
}

/// Ports that one Service gives up may be what another waits for, so each change concerns them all.
pub async fn follow_services(services: Informer<Service>, queue: WorkQueue<ObjectKey>) {
    let mut changes = services.subscribe();
    while let Some(event) = changes.next().await {
        let concerned = match event {
            Event::Applied {
                old: Some(old),
                new,
            } => {
                let is_same = (
                    &old.spec,
                    &old.status,
                    &old.metadata.annotations,
                    &old.metadata.finalizers,
                ) == (
                    &new.spec,
                    &new.status,
                    &new.metadata.annotations,
                    &new.metadata.finalizers,
                ) && old.metadata.labels == new.metadata.labels
                    && old.metadata.deletion_timestamp == new.metadata.deletion_timestamp;
                (plan::has_claims(&old) || plan::has_claims(&new)) && !is_same
            }
            Event::Applied {
                old: None,
                new: service,
            }
            | Event::Deleted(service) => plan::has_claims(&service),
            Event::Resync => true,
        };
        if concerned {
            add_all(&services, &queue);
        }
    }
}

/// Follows an object that concerns all of them.
pub async fn follow_setting<K: Cached>(
    setting: Informer<K>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = setting.subscribe();
    while changes.batch().await.is_some() {
        add_all(&services, &queue);
    }
}

pub async fn follow_nodes(
    nodes: Informer<Node>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = nodes.subscribe();
    while let Some(event) = changes.next().await {
        let concerned = match event {
            Event::Applied { old, new } => {
                old.as_deref().and_then(plan::offer) != plan::offer(&new)
                    || old.as_deref().map(selection::labels).unwrap_or_default()
                        != selection::labels(&new)
                    || old.as_deref().is_some_and(cloud::has_provider) != cloud::has_provider(&new)
                    || old
                        .as_deref()
                        .map(plan::gateway_sockets)
                        .unwrap_or_default()
                        != plan::gateway_sockets(&new)
            }
            Event::Deleted(_) | Event::Resync => true,
        };
        if concerned {
            add_all(&services, &queue);
        }
    }
}

/// Where a Service's pods are decides which nodes take in traffic that is to stay on its node.
pub async fn follow_slices(
    slices: Informer<EndpointSlice>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = slices.subscribe();
    while let Some(event) = changes.next().await {
        let slice = match event {
            Event::Applied { new: slice, .. } | Event::Deleted(slice) => slice,
            Event::Resync => {
                add_all(&services, &queue);
                continue;
            }
        };
        let service = meta::label(&slice.metadata, slices::SERVICE_NAME)
            .and_then(|name| services.get(meta::namespace(&slice.metadata), name));
        if let Some(service) =
            service.filter(|service| plan::is_served(service) && plan::is_local(service))
        {
            queue.add(service.key());
        }
    }
}
