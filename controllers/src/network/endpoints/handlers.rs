//! Which Services a change of Endpoints concerns: those whose Endpoints somebody deleted or changed.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use keelson_client::informer::Informer;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::framework::follow;
use crate::objects::meta;

/// Who holds a lock in the form of Endpoints is written in this annotation; there is no Service of the name.
pub const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

/// Queues the Endpoints whose Service went away while nobody watched.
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
    let changed = |_: Option<&Endpoints>, new: &Endpoints| {
        // Endpoints without a Service are somebody's own.
        if services.get_key(&new.key()).is_some() {
            queue.add(new.key());
        }
    };
    follow::changes(&endpoints, &services, &queue, changed).await;
}
