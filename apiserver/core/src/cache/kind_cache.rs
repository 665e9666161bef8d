//! One kind in the cache: its present snapshot, its recent events, and snapshots kept for `continue` tokens.

use std::{
    collections::VecDeque,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch as channel;

use super::{
    Entry, Event, Snapshot,
    compressed::Compressor,
    handover::Handovers,
    head::Heads,
    listeners::{Listener, Listening},
};
use crate::registry::Kind;

/// Events that a ring holds.
const RING_EVENTS: usize = 16 * 1024;
/// Bytes that a ring may keep alive beyond what the snapshot holds.
const RING_BYTES: usize = 16 << 20;
/// Snapshots that are kept for paging, and for how long (etcd's compaction keeps five minutes upstream).
const KEPT_SNAPSHOTS: usize = 16;
const KEPT_TIME: Duration = Duration::from_secs(300);

pub(super) struct KindCache {
    pub kind: Arc<Kind>,
    current: ArcSwap<Snapshot>,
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
    pub stored: Option<Box<[u8]>>,
    pub revision: i64,
}

/// How far a kind is filled.
enum Filling {
    Missing(Vec<Missed>),
    /// It holds everything up to here, and takes what comes after.
    Done(i64),
}

struct Ring {
    events: VecDeque<Arc<Event>>,
    /// The sequence number of the first event.
    base: u64,
    /// Every change after this revision is in the ring.
    floor: i64,
    bytes: usize,
}

struct Kept {
    snapshot: Arc<Snapshot>,
    /// The revision of the list in the response.
    revision: i64,
    since: Instant,
}

/// The cursor points to what is no longer in the ring.
#[derive(Debug, PartialEq)]
pub(super) struct TooOld {
    pub floor: i64,
}

impl KindCache {
    /// One that takes changes from the first on.
    pub fn new(kind: Arc<Kind>) -> KindCache {
        KindCache::with(kind, Filling::Done(0))
    }

    /// One that lacks what is stored.
    pub fn missing(kind: Arc<Kind>) -> KindCache {
        KindCache::with(kind, Filling::Missing(Vec::new()))
    }

    fn with(kind: Arc<Kind>, filling: Filling) -> KindCache {
        let ring = Ring { events: VecDeque::new(), base: 0, floor: 0, bytes: 0 };
        KindCache {
            kind,
            current: ArcSwap::default(),
            ring: RwLock::new(ring),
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

    /// Whether a change is for now. Not if it is known, nor if the kind has to be filled first: then it is kept.
    pub fn wants(&self, key: &str, stored: Option<&[u8]>, revision: i64) -> bool {
        match &mut *self.filling.lock() {
            Filling::Done(reached) => revision > *reached,
            Filling::Missing(missed) => {
                missed.push(Missed { key: key.into(), stored: stored.map(Box::from), revision });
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

    /// Makes changes that follow the present ones visible, by who holds [`Cache::feed`](super::Cache), and tells all
    /// of it who watch.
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
        self.current.store(Arc::new(snapshot));
        let mut ring = self.ring.write();
        for event in events {
            ring.bytes += event.cost();
            ring.events.push_back(Arc::new(event));
        }
        let mut aged = Vec::new();
        while ring.events.len() > RING_EVENTS || (ring.bytes > RING_BYTES && ring.events.len() > 1) {
            let Some(oldest) = ring.events.pop_front() else { break };
            ring.bytes -= oldest.cost();
            ring.base += 1;
            ring.floor = oldest.revision;
            aged.extend(oldest.current.clone());
        }
        let head = ring.base + ring.events.len() as u64;
        drop(ring);
        let snapshot = self.current.load();
        let is_current =
            |entry: &&Arc<Entry>| snapshot.get(entry.key()).is_some_and(|now| now.revision == entry.revision);
        self.compress(aged.iter().filter(is_current));
        head
    }

    fn compress<'e>(&self, entries: impl Iterator<Item = &'e Arc<Entry>>) {
        let mut compressor = self.compressor.lock();
        entries.for_each(|entry| compressor.compress(&entry.json));
    }

    /// Begins anew from a full list, by who holds [`Cache::feed`](super::Cache). Watchers that stand before it get [`TooOld`]. The
    /// response is what came while it was not filled.
    pub fn reset(&self, snapshot: Snapshot, floor: i64) -> Vec<Missed> {
        let before = std::mem::replace(&mut *self.filling.lock(), Filling::Done(floor));
        if snapshot.slots.len() > RING_EVENTS {
            self.compress(snapshot.slots.iter().map(|slot| &slot.0));
        }
        self.current.store(Arc::new(snapshot));
        let head = {
            let mut ring = self.ring.write();
            // One number beyond all cursors, so that a watcher at the old head notices the gap.
            ring.base += ring.events.len() as u64 + 1;
            ring.events.clear();
            ring.bytes = 0;
            ring.floor = floor;
            ring.base
        };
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
        let ring = self.ring.read();
        if revision < ring.floor {
            return Err(TooOld { floor: ring.floor });
        }
        let passed = ring.events.partition_point(|event| event.revision <= revision);
        Ok(ring.base + passed as u64)
    }

    /// Up to `limit` events from the cursor on.
    pub fn read(&self, cursor: u64, limit: usize, events: &mut Vec<Arc<Event>>) -> Result<(), TooOld> {
        let ring = self.ring.read();
        let Some(skip) = cursor.checked_sub(ring.base) else { return Err(TooOld { floor: ring.floor }) };
        events.extend(ring.events.iter().skip(skip as usize).take(limit).cloned());
        Ok(())
    }

    /// Keeps a snapshot for the pages that follow.
    pub fn keep(&self, snapshot: &Arc<Snapshot>, revision: i64) {
        let mut kept = self.kept.lock();
        kept.retain(|kept| kept.since.elapsed() < KEPT_TIME);
        if kept.iter().any(|kept| kept.revision == revision) {
            return;
        }
        if kept.len() == KEPT_SNAPSHOTS {
            kept.pop_front();
        }
        kept.push_back(Kept { snapshot: snapshot.clone(), revision, since: Instant::now() });
    }

    pub fn kept(&self, revision: i64) -> Option<Arc<Snapshot>> {
        let kept = self.kept.lock();
        kept.iter().find(|kept| kept.revision == revision).map(|kept| kept.snapshot.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::decode::decode;

    fn event(kind: &Kind, revision: i64) -> Event {
        let entry = decode(kind, &format!("ns/{revision}"), br#"{"metadata":{}}"#, revision).unwrap();
        Event::new(revision, Some(Arc::new(entry)), None)
    }

    #[test]
    fn an_object_is_compressed_when_its_event_leaves_the_ring() {
        let kind = Arc::new(Kind::new("", "v1", "ConfigMap", "configmaps"));
        let cache = KindCache::new(kind.clone());
        let data: String = (0..400).map(|number| (number * 7919).to_string()).collect();
        let stored = format!(r#"{{"metadata":{{}},"data":{{"a":"{data}"}}}}"#);
        let entries =
            [1, 2].map(|at| Arc::new(decode(&kind, &format!("ns/large-{at}"), stored.as_bytes(), at).unwrap()));
        let before = entries[1].to_json();
        let mut snapshot = Snapshot::default();
        snapshot.slots.extend(entries.iter().cloned().map(crate::cache::entry::Slot));
        let created = entries.iter().map(|entry| Event::new(entry.revision, Some(entry.clone()), None));
        cache.publish(snapshot.clone(), created.collect());
        assert!(!entries[1].json.is_compressed());
        cache.publish(snapshot, (3..3 + RING_EVENTS as i64).map(|revision| event(&kind, revision)).collect());
        assert!(entries[1].json.is_compressed());
        assert_eq!(entries[1].to_json(), before);
    }

    #[test]
    fn a_cursor_meets_every_event_once_or_is_told_that_it_cannot() {
        let kind = Arc::new(Kind::new("", "v1", "ConfigMap", "configmaps"));
        let cache = KindCache::new(kind.clone());
        cache.reset(Snapshot::default(), 10);
        assert_eq!(cache.cursor_after(9), Err(TooOld { floor: 10 }));
        let start = cache.cursor_after(10).unwrap();
        cache.publish(Snapshot::default(), (11..=20).map(|revision| event(&kind, revision)).collect());
        let mut events = Vec::new();
        cache.read(start, 4, &mut events).unwrap();
        assert_eq!(events.iter().map(|event| event.revision).collect::<Vec<_>>(), [11, 12, 13, 14]);
        assert_eq!(cache.cursor_after(14).unwrap(), start + 4);

        let many = 21..21 + RING_EVENTS as i64;
        cache.publish(Snapshot::default(), many.map(|revision| event(&kind, revision)).collect());
        assert_eq!(cache.read(start, 1, &mut events), Err(TooOld { floor: 20 }));
        cache.read(cache.cursor_after(20).unwrap(), 1, &mut events).unwrap();
        assert_eq!(events.last().unwrap().revision, 21);
        let head = cache.cursor_after(20 + RING_EVENTS as i64).unwrap();
        cache.reset(Snapshot::default(), 99_999);
        assert_eq!(cache.read(head, 1, &mut events), Err(TooOld { floor: 99_999 }));
    }
}
