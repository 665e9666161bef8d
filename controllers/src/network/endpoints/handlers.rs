//! Which Services a change of Endpoints concerns: those whose Endpoints somebody deleted or
//! changed.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::components;
use crate::framework::follow;
use crate::objects::meta;

/// The annotation that names the holder of a leader election lock kept in Endpoints. Such Endpoints
/// have no Service of their name.
pub const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// Queues the Endpoints whose Service went away while nobody watched.
pub fn add_leftovers(
    endpoints: &Informer<Endpoints>,
    services: &Informer<Service>,
    queue: &WorkQueue<ObjectKey>,
) {
    let services = services.store();
    for (key, endpoints) in endpoints.store().iter() {
        if services.get_key(key).is_none()
            && meta::annotation(&endpoints.metadata, LEADER).is_none()
        {
            queue.add(key.clone());
        }
    }
}

pub async fn follow_endpoints(
    endpoints: Informer<Endpoints>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let changed = |_: Option<&Endpoints>, new: &Endpoints| {
        // Endpoints without a Service are somebody's own.
        if services.get_key(&new.key()).is_some() {
            queue.add(new.key());
        }
    };
    follow::changes(&endpoints, &services, &queue, changed).await;
}

pub async fn follow_metrics_slices(
    slices: Informer<EndpointSlice>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = slices.subscribe_to(components::lists_metrics);
    while let Some(event) = changes.next().await {
        let services = services.store();
        let concerned: Vec<ObjectKey> = match event {
            Event::Applied { new: slice, .. } | Event::Deleted(slice) => {
                components::service_of(&slice).into_iter().collect()
            }
            Event::Resync => services
                .namespace(components::NAMESPACE)
                .map(|service| service.key())
                .collect(),
        };
        concerned
            .into_iter()
            .filter(|key| services.get_key(key).is_some())
            .for_each(|key| queue.add(key));
    }
}
