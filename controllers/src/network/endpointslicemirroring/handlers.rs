//! Which Endpoints a change concerns.

use k8s_openapi::api::core::v1::{Endpoints, Service};
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::plan;
use crate::framework::follow;

/// Most Endpoints are made from a selector, and none of this controller's business; the mark that
/// says so is cheap to read.
pub async fn follow_endpoints(endpoints: Informer<Endpoints>, queue: WorkQueue<ObjectKey>) {
    let changed = |old: Option<&Endpoints>, new: &Endpoints| {
        if old.into_iter().chain([new]).any(plan::is_mirrored) {
            queue.add(new.key());
        }
    };
    follow::changes(&endpoints, &endpoints, &queue, changed).await;
}

/// A Service that comes, goes, gains or loses its selector.
pub async fn follow_services(
    services: Informer<Service>,
    endpoints: Informer<Endpoints>,
    queue: WorkQueue<ObjectKey>,
) {
    let has_selector = |service: &Service| {
        service
            .spec
            .as_ref()
            .is_some_and(|spec| spec.selector.is_some())
    };
    let mut changes = services.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied {
                old: Some(old),
                new,
            } if has_selector(&old) == has_selector(&new) => {}
            Event::Applied { old: Some(_), new } => queue.add(new.key()),
            Event::Applied {
                old: None,
                new: service,
            }
            | Event::Deleted(service)
                if !has_selector(&service) =>
            {
                queue.add(service.key());
            }
            Event::Applied { .. } | Event::Deleted(_) => {}
            Event::Resync => follow::all(&endpoints, &queue),
        }
    }
}
