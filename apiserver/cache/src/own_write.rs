//! A write of this process that is alone is seen as soon as the store has responded.
//!
//! The store's watch brings it, too, but that is a message to another thread, which takes longer
//! than all else between the response and the first watcher. Among many writes their events come
//! together in large batches; there the feed's way costs less.

use std::sync::atomic::{AtomicUsize, Ordering};

use apiserver_registry::Kind;
use bytes::Bytes;
use keelson_objects::status::StatusError;

use super::Cache;
use super::changes::Changes;

/// How many writes of this process are under way.
#[derive(Default)]
pub(super) struct OwnWrites(AtomicUsize);

/// A write that is under way.
pub struct OwnWrite<'c>(&'c Cache);

impl Cache {
    /// Counts until it is dropped.
    pub fn own_write(&self) -> OwnWrite<'_> {
        self.own_writes.0.fetch_add(1, Ordering::Relaxed);
        OwnWrite(self)
    }

    /// Waits until the cache shows what this process has written of the kind. Unlike `caught_up` it
    /// does not ask the store.
    pub async fn shows_own_writes(&self, kind: &Kind) -> Result<(), StatusError> {
        let written = self.of(kind).written.load(Ordering::Relaxed);
        if self.revision() >= written {
            Ok(())
        } else {
            self.reached(written).await
        }
    }
}

impl OwnWrite<'_> {
    /// The write was committed as the only change of `revision`; `stored` is what the key holds now
    /// (None: it was deleted). It is shown only if the write is alone, and the cache holds all that
    /// was committed before it.
    pub fn committed(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        stored: Option<&Bytes>,
        revision: i64,
    ) {
        let cache = self.0;
        if let Some(kind_cache) = cache.kinds.load().of(kind) {
            kind_cache.written.fetch_max(revision, Ordering::Relaxed);
        }
        if cache.own_writes.0.load(Ordering::Relaxed) > 1 {
            return;
        }
        // Whoever holds it may have much to do; then the feed shows this, too.
        let Some(feed) = cache.feed.try_lock() else {
            return;
        };
        if !feed.is_filled || cache.revision() != revision - 1 {
            return;
        }
        let mut changes = Changes::default();
        let key = kind.relative_key(namespace, name);
        let kinds = cache.kinds.load();
        for index in kinds.beside(kind) {
            changes.add(
                &kinds.all()[*index],
                &key,
                stored.map(|stored| &**stored),
                revision,
            );
        }
        changes.publish_to_workers(cache, revision);
    }
}

impl Drop for OwnWrite<'_> {
    fn drop(&mut self) {
        self.0.own_writes.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use apiserver_registry::Registry;
    use apiserver_storage::{Endpoints, Store, StoreTls};
    use keelson_grpc::etcdserverpb::WatchResponse;
    use keelson_grpc::mvccpb::event::EventType;
    use keelson_grpc::mvccpb::{Event, KeyValue};

    use super::*;
    use crate::feed;

    fn stored(name: &str) -> Bytes {
        format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}}}}"#).into()
    }

    /// What the store's watch says of writes of these objects, each of a revision of its own.
    fn told(writes: &[(&str, i64)]) -> WatchResponse {
        let event = |(name, mod_revision): &(&str, i64)| Event {
            r#type: EventType::Put.into(),
            kv: Some(KeyValue {
                key: format!("/registry/configmaps/a/{name}").into(),
                value: stored(name),
                mod_revision: *mod_revision,
                ..Default::default()
            }),
            prev_kv: None,
        };
        WatchResponse {
            events: writes.iter().map(event).collect(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn a_lone_write_is_seen_at_once_and_once() {
        let kind = Kind::new("", "v1", "ConfigMap", "configmaps");
        let registry = Registry::new(vec![kind]);
        let kind = registry.served("", "v1", "configmaps").unwrap();
        let nowhere =
            Endpoints::new(&["http://127.0.0.1:1".to_owned()], &StoreTls::default()).unwrap();
        let cache = Cache::new(
            &registry,
            &Store::start(nowhere, |_| ()),
            &keelson_process::metrics::Metrics::new("apiserver"),
            crate::Memory::new(std::env::temp_dir(), None),
        );
        let events = || {
            let mut events = Vec::new();
            let ring = cache.of(&kind);
            ring.read(ring.cursor_after(0).unwrap(), 100, &mut events)
                .unwrap();
            events
                .iter()
                .map(|event| event.revision)
                .collect::<Vec<_>>()
        };
        let put = |name: &str, revision| {
            cache
                .own_write()
                .committed(&kind, "a", name, Some(&stored(name)), revision);
        };

        put("early", 1);
        assert_eq!(
            (cache.revision(), events()),
            (0, vec![]),
            "the cache is not filled yet"
        );
        cache.advance(10);
        cache.feed.lock().is_filled = true;
        put("first", 11);
        assert_eq!((cache.revision(), events()), (11, vec![11]));
        assert!(
            cache
                .get(&kind, "a", "first")
                .unwrap()
                .to_json()
                .starts_with(&stored("first")[..40])
        );
        feed::apply(&cache, told(&[("first", 11), ("others", 12)]));
        assert_eq!(
            (cache.revision(), events()),
            (12, vec![11, 12]),
            "the watch tells of it once more"
        );

        put("behind-a-gap", 14);
        let beside = cache.own_write();
        put("not-alone", 13);
        drop(beside);
        assert_eq!((cache.revision(), events()), (12, vec![11, 12]));
        let mut reader = std::pin::pin!(cache.shows_own_writes(&kind));
        let early = reader
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        assert!(early.is_pending(), "a reader waits for what was answered");
        feed::apply(&cache, told(&[("not-alone", 13), ("behind-a-gap", 14)]));
        assert!(reader.await.is_ok());
        put("not-alone", 13);
        assert_eq!(
            (cache.revision(), events()),
            (14, vec![11, 12, 13, 14]),
            "the watch was faster"
        );

        cache.own_write().committed(&kind, "a", "first", None, 15);
        assert_eq!((cache.revision(), events()), (15, vec![11, 12, 13, 14, 15]));
        assert!(cache.get(&kind, "a", "first").is_none());
    }
}
