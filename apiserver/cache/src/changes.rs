//! Committed changes that become visible together.

use std::collections::HashMap;
use std::sync::Arc;

use super::kind_cache::KindCache;
use super::{Cache, Event, Snapshot};

/// Changes of one revision or of several that follow each other, in their order. Whoever makes them
/// visible holds [`Cache::feed`] all the while.
#[derive(Default)]
pub(super) struct Changes {
    /// Each changed kind's cache, new snapshot and events, keyed by the kind's index.
    of_kinds: HashMap<usize, (Arc<KindCache>, Snapshot, Vec<Event>)>,
    /// The kinds with a change that cannot be decrypted or decoded, and so has no event.
    interrupted: Vec<usize>,
}

impl Changes {
    /// `key` is the key below the kind's prefix, `stored` the store's value; None: deleted.
    pub fn add(
        &mut self,
        kind_cache: &Arc<KindCache>,
        key: &str,
        stored: Option<&[u8]>,
        revision: i64,
    ) {
        if !kind_cache.wants(key, stored, revision) {
            return;
        }
        let present = || {
            (
                kind_cache.clone(),
                Snapshot::clone(&kind_cache.current()),
                Vec::new(),
            )
        };
        let (_, snapshot, events) = self
            .of_kinds
            .entry(kind_cache.kind.index)
            .or_insert_with(present);
        snapshot.revision = revision;
        let read = |stored| {
            let known = kind_cache
                .handovers
                .take(&kind_cache.kind, key, stored, revision);
            known.or_else(|| snapshot.read(&kind_cache.kind, key, stored, revision))
        };
        let entry = match stored.map(read) {
            Some(None) => return self.interrupted.push(kind_cache.kind.index),
            entry => entry.flatten().map(|entry| kind_cache.admit(entry)),
        };
        if !snapshot.undecryptable.is_empty() {
            snapshot.undecryptable.remove(key);
        }
        let previous = match &entry {
            Some(entry) => snapshot.insert(entry.clone()),
            None => snapshot.remove(key),
        };
        if entry.is_some() || previous.is_some() {
            events.push(Event::new(revision, entry, previous));
        }
    }

    /// Snapshots and events of every kind, then the revision up to which the cache is complete with
    /// them.
    pub fn publish(self, cache: &Cache, reached: i64) {
        self.publish_by(cache, reached, KindCache::publish);
    }

    /// The same, but those who watch by the REST listener hear of it before all others.
    pub fn publish_to_workers(self, cache: &Cache, reached: i64) {
        self.publish_by(cache, reached, KindCache::publish_to_workers);
    }

    fn publish_by(
        self,
        cache: &Cache,
        reached: i64,
        publish: impl Fn(&KindCache, Snapshot, Vec<Event>),
    ) {
        for (kind_cache, snapshot, events) in self.of_kinds.into_values() {
            if self.interrupted.contains(&kind_cache.kind.index) {
                // Watchers must not miss a change silently. They are told to list again, which
                // shows them the error.
                let revision = snapshot.revision;
                kind_cache.reset(snapshot, revision);
            } else {
                publish(&kind_cache, snapshot, events);
            }
        }
        cache.advance(reached);
    }
}
