//! Which Services a change of Endpoints concerns: those whose Endpoints somebody deleted or changed.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::meta;

/// Who holds a lock in the form of Endpoints is written in this annotation; there is no Service of the name.
pub const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// Queues the Endpoints whose Service went away while nobody looked.
pub fn add_leftovers(endpoints: &Informer<Endpoints>, services: &Informer<Service>, queue: &WorkQueue<ObjectKey>) {
    let services = services.store();
    for (key, endpoints) in endpoints.store().iter() {
        if services.get_key(key).is_none() && meta::annotation(&endpoints.metadata, LEADER).is_none() {
            queue.add(key.clone());
        }
    }
}

pub async fn follow_endpoints(
    endpoints: Informer<Endpoints>,
    services: Informer<Service>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = endpoints.subscribe();
    while let Some(event) = changes.next().await {
        let key = match event {
            Event::Applied { new, .. } => new.key(),
            Event::Deleted(endpoints) => endpoints.key(),
            Event::Resync => {
                services.store().iter().for_each(|(key, _)| queue.add(key.clone()));
                continue;
            }
        };
        // Endpoints without a Service are somebody's own.
        if services.get_key(&key).is_some() {
            queue.add(key);
        }
    }
}
