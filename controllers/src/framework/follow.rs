//! Event handlers that several controllers share.

use keelson_client::informer::{Event, Informer, Subscription};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Object, ObjectKey};

/// Queues every object of a cache.
pub fn all<K: Cached>(informer: &Informer<K>, queue: &WorkQueue<ObjectKey>) {
    informer
        .store()
        .iter()
        .for_each(|(key, _)| queue.add(key.clone()));
}

/// Calls `changed` with an object's old and new version. One that was added or deleted has no old
/// version. When changes may have been missed, it queues all `targets`.
pub async fn changes<K: Cached, T: Cached>(
    informer: &Informer<K>,
    targets: &Informer<T>,
    queue: &WorkQueue<ObjectKey>,
    changed: impl Fn(Option<&K>, &K),
) {
    changes_of(informer.subscribe(), targets, queue, changed).await;
}

/// The same for the objects that can concern only targets in their own namespace. In other
/// namespaces they wake nobody.
pub async fn changes_beside<K: Object, T: Cached>(
    informer: &Informer<K>,
    targets: &Informer<T>,
    queue: &WorkQueue<ObjectKey>,
    changed: impl Fn(Option<&K>, &K),
) {
    let known = targets.clone();
    let is_beside = move |object: &K| {
        known.has_any_in(object.metadata().namespace.as_deref().unwrap_or_default())
    };
    changes_of(informer.subscribe_to(is_beside), targets, queue, changed).await;
}

/// The same for the objects of a subscription.
pub(crate) async fn changes_of<K: Cached, T: Cached>(
    mut changes: Subscription<K>,
    targets: &Informer<T>,
    queue: &WorkQueue<ObjectKey>,
    changed: impl Fn(Option<&K>, &K),
) {
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { old, new } => changed(old.as_deref(), &new),
            Event::Deleted(last) => changed(None, &last),
            Event::Resync => all(targets, queue),
        }
    }
}

/// Calls `seen` with each object of concern that was added or has changed, and with all of them
/// when changes may have been missed.
pub async fn present<K: Cached>(
    informer: &Informer<K>,
    concerns: fn(&K) -> bool,
    seen: impl Fn(&K),
) {
    let mut changes = informer.subscribe_to(concerns);
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { new, .. } if concerns(&new) => seen(&new),
            Event::Applied { .. } | Event::Deleted(_) => {}
            Event::Resync => informer
                .store()
                .values()
                .filter(|object| concerns(object))
                .for_each(|object| seen(object)),
        }
    }
}

/// Queues every object that changed.
pub async fn objects<K: Cached>(informer: Informer<K>, queue: WorkQueue<ObjectKey>) {
    changes(&informer, &informer, &queue, |_, object| {
        queue.add(object.key())
    })
    .await;
}

/// Queues the namespace of every object that changed or went away.
pub async fn namespaces_of<K: Cached, N: Cached>(
    informer: Informer<K>,
    namespaces: Informer<N>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = informer.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { old: None, .. } => {}
            Event::Applied { new: object, .. } | Event::Deleted(object) => {
                queue.add(ObjectKey::cluster(&object.key().namespace));
            }
            Event::Resync => all(&namespaces, &queue),
        }
    }
}
