//! One kind in the cache: its present snapshot, its recent events, and snapshots kept for
//! `continue` tokens.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use apiserver_registry::Kind;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch as channel;
use tokio::time::Instant;

use super::handover::Handovers;
use super::head::Heads;
use super::json::{Compressor, Json};
use super::listeners::{Listener, Listening};
use super::memory::Footprint;
use super::ring::{self, Aged, Ring, TooOld};
use super::{Entry, Event, Memory, Snapshot};

/// From so many objects on, a kind's objects are compressed when their events expire.
const MANY_OBJECTS: usize = 1024;
/// Snapshots that are kept for paging, and for how long (etcd's compaction keeps five minutes
/// upstream).
const KEPT_SNAPSHOTS: usize = 16;
const KEPT_TIME: Duration = Duration::from_secs(300);

pub(super) struct KindCache {
    pub kind: Arc<Kind>,
    current: ArcSwap<Snapshot>,
    memory: Arc<Memory>,
    footprint: Footprint,
    ring: RwLock<Ring>,
    compressor: Mutex<Compressor>,
    heads: Heads,
    kept: Mutex<VecDeque<Kept>>,
    filling: Mutex<Filling>,
    /// It is served no more.
    is_retired: AtomicBool,
    /// The revision of this process's newest write of the kind, which the cache may not show yet.
    pub written: AtomicI64,
    pub handovers: Arc<Handovers>,
}

/// A change that came before the kind could take it.
pub(super) struct Missed {
    pub key: Box<str>,
    /// None: deleted.
    pub stored: Option<Json>,
    pub revision: i64,
}

/// How far a kind is filled.
enum Filling {
    Missing(Vec<Missed>),
    /// It holds everything up to here, and takes what comes after.
    Done(i64),
}

struct Kept {
    snapshot: Arc<Snapshot>,
    /// The revision of the list in the response.
    revision: i64,
    since: Instant,
}

impl KindCache {
    /// One that takes changes from the first on.
    pub fn new(kind: Arc<Kind>, memory: Arc<Memory>) -> KindCache {
        KindCache::with(kind, memory, Filling::Done(0))
    }

    /// One that lacks what is stored.
    pub fn missing(kind: Arc<Kind>, memory: Arc<Memory>) -> KindCache {
        KindCache::with(kind, memory, Filling::Missing(Vec::new()))
    }

    fn with(kind: Arc<Kind>, memory: Arc<Memory>, filling: Filling) -> KindCache {
        KindCache {
            footprint: Footprint::of(&kind),
            kind,
            current: ArcSwap::default(),
            memory,
            ring: RwLock::default(),
            compressor: Mutex::default(),
            heads: Heads::default(),
            kept: Mutex::default(),
            filling: Mutex::new(filling),
            is_retired: AtomicBool::new(false),
            written: AtomicI64::new(0),
            handovers: Arc::default(),
        }
    }

    pub fn is_filled(&self) -> bool {
        matches!(*self.filling.lock(), Filling::Done(_))
    }

    /// Keeps what comes from now on, unless it is filled.
    pub fn miss(&self) {
        if let Filling::Missing(missed) = &mut *self.filling.lock() {
            missed.clear();
        }
    }

    /// Whether a change is for now. Not if it is known, nor if the kind has to be filled first:
    /// then it is kept.
    pub fn wants(&self, key: &str, stored: Option<&[u8]>, revision: i64) -> bool {
        match &mut *self.filling.lock() {
            Filling::Done(reached) => revision > *reached,
            Filling::Missing(missed) => {
                let mut stored = stored.map(|stored| Json::from(Bytes::copy_from_slice(stored)));
                stored.iter_mut().for_each(|json| json.admit(&self.memory));
                missed.push(Missed {
                    key: key.into(),
                    stored,
                    revision,
                });
                false
            }
        }
    }

    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    /// Ends all watches, once they have sent what is there.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        self.heads.end();
    }

    pub fn current(&self) -> Arc<Snapshot> {
        self.current.load_full()
    }

    /// Takes an entry that is going to be kept into the accounts of memory.
    pub fn admit(&self, mut entry: Entry) -> Arc<Entry> {
        entry.json.admit(&self.memory);
        Arc::new(entry)
    }

    fn replace_current(&self, snapshot: Snapshot) {
        let footprint = self.footprint.bytes(&snapshot);
        let replaced = self.current.swap(Arc::new(snapshot));
        self.memory
            .replace_footprint(self.footprint.bytes(&replaced), footprint);
    }

    /// Makes changes that follow the present ones visible, by who holds
    /// [`Cache::feed`](super::Cache), and tells all of it who watch.
    pub fn publish(&self, snapshot: Snapshot, events: Vec<Event>) {
        let head = self.show(snapshot, events);
        self.heads.publish(head);
    }

    /// The same, but tells those who watch by the REST listener, and the others afterwards.
    pub fn publish_to_workers(&self, snapshot: Snapshot, events: Vec<Event>) {
        let head = self.show(snapshot, events);
        self.heads.publish_to_workers(head);
    }

    /// Tells whoever has not been told yet.
    pub fn settle(&self) {
        self.heads.settle();
    }

    /// Returns the ring's new head.
    fn show(&self, snapshot: Snapshot, events: Vec<Event>) -> u64 {
        // The snapshot first: whoever sees an event finds a snapshot that holds it.
        self.replace_current(snapshot);
        let mut ring = self.ring.write();
        let (aged, head) = (ring.push(events), ring.head());
        drop(ring);
        self.compress_current(&aged);
        head
    }

    /// Drops the events and the snapshots for paging that are too old.
    pub fn expire(&self, now: Instant) {
        self.kept.lock().retain(|kept| now - kept.since < KEPT_TIME);
        let aged = self.ring.write().expire(now);
        if self.current.load().len() >= MANY_OBJECTS {
            self.compress_current(&aged);
        }
    }

    fn compress_current(&self, aged: &Aged) {
        let snapshot = self.current.load();
        let is_current = |entry: &&Arc<Entry>| {
            snapshot
                .get(entry.key())
                .is_some_and(|now| now.revision == entry.revision)
        };
        self.compress(aged.iter().filter(is_current));
    }

    fn compress<'e>(&self, entries: impl Iterator<Item = &'e Arc<Entry>>) {
        let mut compressor = self.compressor.lock();
        entries.for_each(|entry| compressor.compress(&entry.json));
    }

    /// Begins anew from a full list, by who holds [`Cache::feed`](super::Cache). Watchers that
    /// stand before it get [`TooOld`]. The response is what came while it was not filled.
    pub fn reset(&self, snapshot: Snapshot, floor: i64) -> Vec<Missed> {
        let before = std::mem::replace(&mut *self.filling.lock(), Filling::Done(floor));
        if snapshot.slots.len() > ring::MAX_EVENTS {
            self.compress(snapshot.slots.iter().map(|slot| &slot.0));
        }
        self.replace_current(snapshot);
        let mut ring = self.ring.write();
        ring.reset(floor);
        let head = ring.head();
        drop(ring);
        self.kept.lock().clear();
        self.heads.publish(head);
        match before {
            Filling::Missing(missed) => missed,
            Filling::Done(_) => Vec::new(),
        }
    }

    /// Changes whenever there are events that the ring did not have at the time of the call.
    pub fn subscribe(&self) -> channel::Receiver<u64> {
        self.heads.subscribe()
    }

    /// As [`subscribe`](Self::subscribe), for a listener. None: this thread tells nobody.
    pub fn listen(&self, listener: Rc<dyn Listener>) -> Option<Listening> {
        self.heads.listen(listener)
    }

    /// The cursor from which all changes after `revision` follow.
    pub fn cursor_after(&self, revision: i64) -> Result<u64, TooOld> {
        self.ring.read().cursor_after(revision)
    }

    /// Up to `limit` events from the cursor on.
    pub fn read(
        &self,
        cursor: u64,
        limit: usize,
        events: &mut Vec<Arc<Event>>,
    ) -> Result<(), TooOld> {
        self.ring.read().read(cursor, limit, events)
    }

    /// Keeps a snapshot for the pages that follow.
    pub fn keep(&self, snapshot: &Arc<Snapshot>, revision: i64) {
        let mut kept = self.kept.lock();
        if kept.iter().any(|kept| kept.revision == revision) {
            return;
        }
        if kept.len() == KEPT_SNAPSHOTS {
            kept.pop_front();
        }
        kept.push_back(Kept {
            snapshot: snapshot.clone(),
            revision,
            since: Instant::now(),
        });
    }

    pub fn kept(&self, revision: i64) -> Option<Arc<Snapshot>> {
        let kept = self.kept.lock();
        kept.iter()
            .find(|kept| kept.revision == revision)
            .map(|kept| kept.snapshot.clone())
    }
}

impl Drop for KindCache {
    fn drop(&mut self) {
        self.memory
            .replace_footprint(self.footprint.bytes(&self.current.load()), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decode::decode;

    fn event(kind: &Kind, revision: i64) -> Event {
        let entry = decode(
            kind,
            &format!("ns/{revision}"),
            br#"{"metadata":{}}"#,
            revision,
        )
        .unwrap();
        Event::new(revision, Some(Arc::new(entry)), None)
    }

    #[test]
    fn an_object_is_compressed_when_its_event_leaves_the_ring() {
        let kind = Arc::new(Kind::new("", "v1", "ConfigMap", "configmaps"));
        let cache = KindCache::new(kind.clone(), Memory::new(std::env::temp_dir(), None));
        let data: String = (0..400).map(|number| (number * 7919).to_string()).collect();
        let stored = format!(r#"{{"metadata":{{}},"data":{{"a":"{data}"}}}}"#);
        let entries = [1, 2].map(|at| {
            Arc::new(decode(&kind, &format!("ns/large-{at}"), stored.as_bytes(), at).unwrap())
        });
        let before = entries[1].to_json();
        let mut snapshot = Snapshot::default();
        entries
            .iter()
            .for_each(|entry| drop(snapshot.insert(entry.clone())));
        let created = entries
            .iter()
            .map(|entry| Event::new(entry.revision, Some(entry.clone()), None));
        cache.publish(snapshot.clone(), created.collect());
        assert!(!entries[1].json.is_compressed());
        cache.publish(
            snapshot,
            (3..3 + ring::MAX_EVENTS as i64)
                .map(|revision| event(&kind, revision))
                .collect(),
        );
        assert!(entries[1].json.is_compressed());
        assert_eq!(entries[1].to_json(), before);
    }

    #[test]
    fn a_snapshot_for_paging_expires_without_another_list() {
        let kind = Arc::new(Kind::new("", "v1", "ConfigMap", "configmaps"));
        let cache = KindCache::new(kind, Memory::new(std::env::temp_dir(), None));
        cache.keep(&Arc::default(), 7);
        cache.expire(Instant::now());
        assert!(cache.kept(7).is_some());
        cache.expire(Instant::now() + KEPT_TIME);
        assert!(cache.kept(7).is_none());
    }

    #[test]
    fn a_cursor_meets_every_event_once_or_is_told_that_it_cannot() {
        let kind = Arc::new(Kind::new("", "v1", "ConfigMap", "configmaps"));
        let cache = KindCache::new(kind.clone(), Memory::new(std::env::temp_dir(), None));
        cache.reset(Snapshot::default(), 10);
        assert_eq!(cache.cursor_after(9), Err(TooOld { floor: 10 }));
        let start = cache.cursor_after(10).unwrap();
        cache.publish(
            Snapshot::default(),
            (11..=20).map(|revision| event(&kind, revision)).collect(),
        );
        let mut events = Vec::new();
        cache.read(start, 4, &mut events).unwrap();
        assert_eq!(
            events
                .iter()
                .map(|event| event.revision)
                .collect::<Vec<_>>(),
            [11, 12, 13, 14]
        );
        assert_eq!(cache.cursor_after(14).unwrap(), start + 4);

        let many = 21..21 + ring::MAX_EVENTS as i64;
        cache.publish(
            Snapshot::default(),
            many.map(|revision| event(&kind, revision)).collect(),
        );
        assert_eq!(cache.read(start, 1, &mut events), Err(TooOld { floor: 20 }));
        cache
            .read(cache.cursor_after(20).unwrap(), 1, &mut events)
            .unwrap();
        assert_eq!(events.last().unwrap().revision, 21);
        let head = cache.cursor_after(20 + ring::MAX_EVENTS as i64).unwrap();
        cache.reset(Snapshot::default(), 99_999);
        assert_eq!(
            cache.read(head, 1, &mut events),
            Err(TooOld { floor: 99_999 })
        );
    }
}
