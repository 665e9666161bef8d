//! A slice that somebody changed or deleted is put right again.

use std::sync::Arc;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::{SERVICE_NAME, Writer, is_managed_by};
use crate::framework::follow;
use crate::objects::meta;

/// Queues the Service of each slice of this manager that changed. `origins` are the objects that
/// the manager makes slices for; they have the names of their Services.
pub async fn follow<K: Cached>(
    slices: Informer<EndpointSlice>,
    origins: Informer<K>,
    queue: WorkQueue<ObjectKey>,
    writer: Arc<Writer>,
    manager: &'static str,
) {
    let service_of = |slice: &EndpointSlice| {
        let name =
            meta::label(&slice.metadata, SERVICE_NAME).filter(|_| is_managed_by(slice, manager))?;
        Some(ObjectKey::new(meta::namespace(&slice.metadata), name))
    };
    let mut changes = slices.subscribe();
    while let Some(event) = changes.next().await {
        let (old, new) = match event {
            Event::Applied { old, new } => (old, new),
            Event::Deleted(slice) => (Some(slice.clone()), slice),
            Event::Resync => {
                follow::all(&origins, &queue);
                continue;
            }
        };
        let service = service_of(&new);
        if let Some(service) = service.as_ref().filter(|_| old.is_none()) {
            writer.appeared(service);
        }
        // A slice that changed hands concerns both.
        for service in service
            .into_iter()
            .chain(old.as_deref().and_then(service_of))
        {
            queue.add(service);
        }
    }
}
