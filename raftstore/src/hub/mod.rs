//! The ring of the newest changes, and the streams that wait for some of them.

pub mod interest;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use interest::Interest;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::mvcc::{Change, KeyRange, Writer};

/// The ring's bounds. What has left it is read from the database.
const RING_BYTES: usize = 4 << 20;
const RING_CHANGES: usize = 16 << 10;
/// How long a watch event is delayed if its client already knows of the change from the write's
/// response. The client takes less time than this to handle the response, and needs the CPUs for
/// that.
const LATER: Duration = Duration::from_millis(3);

/// What a bell was rung for since it was heard last.
const NOTHING: u8 = 0;
const WHAT_IS_KNOWN: u8 = 1;
const NEWS: u8 = 2;

pub struct Hub {
    inner: Mutex<Inner>,
    next_stream: AtomicU64,
    /// Transactions under way whose clients know of the changes from the responses.
    knowing: AtomicUsize,
    pub streams: Gauge,
    pub watches: Gauge,
}

struct Inner {
    /// Consecutive revisions, up to `revision`.
    ring: VecDeque<(Arc<Change>, usize)>,
    bytes: usize,
    max_bytes: usize,
    revision: i64,
    /// The watch streams. The map is ordered, so that they are woken in a deterministic order.
    streams: BTreeMap<u64, Arc<Bell>>,
    interest: Interest<u64>,
    /// Bells that are to be rung.
    due: Vec<Arc<Bell>>,
    /// Bells that are to be rung later.
    due_later: Vec<Arc<Bell>>,
    published: Option<Instant>,
    /// Watches that want previous values.
    with_previous: usize,
}

/// Rings when something came that a stream has an interest in.
#[derive(Default)]
pub struct Bell {
    rung: AtomicU8,
    notify: Notify,
    /// Its client knows of its own changes.
    knows_own_changes: bool,
}

/// A transaction whose client knows of the change from the response, for as long as it is under
/// way.
pub struct Knowing<'h>(&'h Hub);

impl Drop for Knowing<'_> {
    fn drop(&mut self) {
        self.0.knowing.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Bell {
    pub async fn wait(&self) {
        self.notify.notified().await;
        self.rung.store(NOTHING, Ordering::Release);
    }

    pub fn ring(&self) {
        if self.claim(NEWS) {
            self.notify.notify_one();
        }
    }

    /// From now on it is to be rung for this; false if it was already, or for more.
    fn claim(&self, reason: u8) -> bool {
        self.rung.fetch_max(reason, Ordering::AcqRel) < reason
    }
}

/// What the hub has of a span of revisions.
pub enum Taken {
    Changes(Vec<Arc<Change>>),
    /// The first of them have left the ring, or they are visible and on their way into it: the
    /// database has them.
    NotHere,
}

impl Default for Hub {
    fn default() -> Self {
        let inner = Inner {
            ring: VecDeque::new(),
            bytes: 0,
            max_bytes: RING_BYTES,
            revision: 0,
            streams: BTreeMap::new(),
            interest: Interest::new(),
            due: Vec::new(),
            due_later: Vec::new(),
            published: None,
            with_previous: 0,
        };
        Self {
            inner: Mutex::new(inner),
            next_stream: AtomicU64::new(1),
            knowing: AtomicUsize::new(0),
            streams: Gauge::default(),
            watches: Gauge::default(),
        }
    }
}

impl Hub {
    /// Replaces the bound of the ring's size, from the next change on.
    pub fn limit_ring(&self, bytes: usize) {
        self.inner.lock().max_bytes = bytes;
    }

    /// Takes in the changes that have become visible. Called under the writer's permit; then
    /// [`Self::ring`] is due.
    pub fn publish(&self, revision: i64, changes: Vec<Arc<Change>>) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        inner.revision = revision;
        let is_known = self.is_known(inner.published, &changes);
        inner.published = Some(Instant::now());
        for change in changes {
            for event in &change.events {
                let Some(kv) = &event.event.kv else { continue };
                for stream in inner.interest.of(&kv.key) {
                    let Some(bell) = inner.streams.get(&stream) else {
                        continue;
                    };
                    if is_known && bell.knows_own_changes {
                        if bell.claim(WHAT_IS_KNOWN) {
                            inner.due_later.push(bell.clone());
                        }
                    } else if bell.claim(NEWS) {
                        inner.due.push(bell.clone());
                    }
                }
            }
            let weight = weight(&change);
            inner.bytes += weight;
            inner.ring.push_back((change, weight));
        }
        while inner.bytes > inner.max_bytes || inner.ring.len() > RING_CHANGES {
            match inner.ring.pop_front() {
                Some((_, weight)) => inner.bytes -= weight,
                None => break,
            }
        }
    }

    /// Drops the changes before the compacted revision, which no watch can ask for any more.
    pub fn forget_before(&self, compacted: i64) {
        let mut inner = self.inner.lock();
        while let Some((_, weight)) = inner
            .ring
            .pop_front_if(|(change, _)| change.revision < compacted)
        {
            inner.bytes -= weight;
        }
    }

    /// Whether these changes are one of one key that was asked for by a client that knows of it
    /// from the response. Such clients know only of what is alone: after a moment of silence, with
    /// no other transaction under way. A second API server at this store, which is here only while
    /// its own is gone, hears of it as late.
    fn is_known(&self, before: Option<Instant>, changes: &[Arc<Change>]) -> bool {
        // The API server puts the author of a write beside its object.
        let is_alone = matches!(changes, [change] if change.events.len() <= 2);
        is_alone
            && self.knowing.load(Ordering::Relaxed) == 1
            && before.is_none_or(|before| before.elapsed() >= LATER)
    }

    /// Counts until it is dropped.
    pub fn knowing(&self) -> Knowing<'_> {
        self.knowing.fetch_add(1, Ordering::Relaxed);
        Knowing(self)
    }

    /// Wakes those whom the changes concern. Whoever made them has had the response before.
    pub fn ring(&self) {
        let (due, due_later) = {
            let mut inner = self.inner.lock();
            (
                std::mem::take(&mut inner.due),
                std::mem::take(&mut inner.due_later),
            )
        };
        due.iter().for_each(|bell| bell.notify.notify_one());
        if !due_later.is_empty() {
            keelson_process::spawn(async move {
                tokio::time::sleep(LATER).await;
                due_later.iter().for_each(|bell| bell.notify.notify_one());
            });
        }
    }

    /// Another state has taken the place of the old one: all streams look for themselves.
    pub fn reset(&self, revision: i64) {
        let mut inner = self.inner.lock();
        inner.ring.clear();
        inner.bytes = 0;
        inner.revision = revision;
        inner.streams.values().for_each(|bell| bell.ring());
    }

    /// The changes from revision `first` on, as many as weigh about `limit` bytes.
    pub fn take(&self, first: i64, limit: usize) -> Taken {
        let inner = self.inner.lock();
        // Whoever asks has seen a view that reaches as far as it asks; views become visible before
        // the ring grows.
        if first > inner.revision {
            return Taken::NotHere;
        }
        let oldest = inner.ring.front().map(|(change, _)| change.revision);
        let Some(skip) = oldest.and_then(|oldest| usize::try_from(first - oldest).ok()) else {
            return Taken::NotHere;
        };
        let mut bytes = 0;
        let mut changes = Vec::new();
        for (change, weight) in inner.ring.iter().skip(skip) {
            if bytes >= limit {
                break;
            }
            bytes += weight;
            changes.push(change.clone());
        }
        Taken::Changes(changes)
    }

    /// Such a stream's client knows of its own changes from their responses.
    pub fn join(&self, knows_own_changes: bool) -> (u64, Arc<Bell>) {
        let id = self.next_stream.fetch_add(1, Ordering::Relaxed);
        let bell = Arc::new(Bell {
            knows_own_changes,
            ..Bell::default()
        });
        self.inner.lock().streams.insert(id, bell.clone());
        self.streams.inc();
        (id, bell)
    }

    pub fn leave(&self, stream: u64) {
        if self.inner.lock().streams.remove(&stream).is_some() {
            self.streams.dec();
        }
    }

    /// While the writer is lent, no change can become visible: what comes after its state is heard
    /// of.
    pub fn register(
        &self,
        writer: &mut Writer,
        stream: u64,
        range: &KeyRange,
        with_previous: bool,
    ) {
        let mut inner = self.inner.lock();
        inner.interest.add(range, stream);
        inner.with_previous += usize::from(with_previous);
        writer.with_previous = inner.with_previous > 0;
        self.watches.inc();
    }

    pub fn deregister(
        &self,
        writer: &mut Writer,
        stream: u64,
        range: &KeyRange,
        with_previous: bool,
    ) {
        let mut inner = self.inner.lock();
        inner.interest.remove(range, stream);
        inner.with_previous -= usize::from(with_previous);
        writer.with_previous = inner.with_previous > 0;
        self.watches.dec();
    }
}

fn weight(change: &Change) -> usize {
    let kv = |kv: &Option<keelson_grpc::mvccpb::KeyValue>| {
        kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len())
    };
    change
        .events
        .iter()
        .map(|event| 256 + kv(&event.event.kv) + kv(&event.event.prev_kv))
        .sum()
}

#[cfg(test)]
mod tests {
    use keelson_grpc::mvccpb::{Event, KeyValue};

    use super::*;
    use crate::mvcc::ChangeEvent;

    #[test]
    fn what_has_not_come_into_the_ring_yet_is_not_taken_for_nothing() {
        let hub = Hub::default();
        hub.reset(5);
        let change = |revision| {
            Arc::new(Change {
                revision,
                events: Vec::new(),
            })
        };
        assert!(
            matches!(hub.take(6, 100), Taken::NotHere),
            "revision 6 may be visible, and is not in the ring"
        );
        hub.publish(7, vec![change(6), change(7)]);
        assert!(matches!(hub.take(6, 100), Taken::Changes(changes) if changes.len() == 2));
        assert!(
            matches!(hub.take(5, 100), Taken::NotHere),
            "revision 5 was there before the ring"
        );
        assert!(matches!(hub.take(8, 100), Taken::NotHere));
        hub.forget_before(7);
        assert!(matches!(
            (hub.take(6, 100), hub.take(7, 100)),
            (Taken::NotHere, Taken::Changes(_))
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn who_knows_of_a_lone_change_hears_of_it_later_and_of_all_else_at_once() {
        let hub = Hub::default();
        let change = |revision| {
            let kv = KeyValue {
                key: "a".into(),
                ..Default::default()
            };
            let event = ChangeEvent {
                event: Event {
                    kv: Some(kv),
                    ..Default::default()
                },
                previous: None,
            };
            vec![Arc::new(Change {
                revision,
                events: vec![event],
            })]
        };
        let (accepting, its_bell) = hub.join(true);
        let (other, others_bell) = hub.join(false);
        for stream in [accepting, other] {
            hub.inner
                .lock()
                .interest
                .add(&KeyRange::new("a".into(), "b".into()), stream);
        }
        let publish = async |revision| {
            let begun = Instant::now();
            hub.publish(revision, change(revision));
            hub.ring();
            others_bell.wait().await;
            assert_eq!(begun.elapsed(), Duration::ZERO);
            its_bell.wait().await;
            begun.elapsed()
        };
        assert_eq!(
            publish(1).await,
            Duration::ZERO,
            "somebody else has made it"
        );

        tokio::time::advance(LATER).await;
        let knowing = hub.knowing();
        assert!(publish(2).await >= LATER);
        tokio::time::advance(LATER).await;
        hub.publish(3, change(3));
        hub.ring();
        assert_eq!(
            publish(4).await,
            Duration::ZERO,
            "what was to wait does not hold up the next one"
        );
        drop(knowing);
    }
}
