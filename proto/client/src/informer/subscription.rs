//! Changes on their way to one subscriber.
//!
//! A slow subscriber costs one entry for each object that changed since it last read: changes of
//! one object join. The entries are limited in number and in bytes; past a limit they are dropped
//! and the subscriber is told to read the store.

use std::collections::{HashMap, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::held::{Held, typed};
use crate::ObjectKey;
use crate::workqueue::ROOM_AT_REST;

/// How many objects may have undelivered changes. Beyond that, the subscriber gets
/// [`Event::Resync`] instead.
const MAX_PENDING: usize = 100_000;
/// The same limit for the size of the outdated states that only a subscriber's queue keeps in
/// memory, by the length of their JSON.
const MAX_PENDING_BYTES: usize = 64 << 20;

/// A change in an informer's cache, as a subscriber receives it.
#[derive(Debug)]
pub enum Event<K> {
    /// The object is new (`old` is `None`) or has changed.
    Applied { old: Option<Arc<K>>, new: Arc<K> },
    /// The object is gone; this is its last known state.
    Deleted(Arc<K>),
    /// Changes were dropped. The subscriber must rebuild its state from the informer's store.
    Resync,
}

impl<K: 'static> Event<K> {
    fn of(event: AnyEvent) -> Event<K> {
        let object = |held: Held| typed::<K>(&held).clone();
        match event {
            AnyEvent::Applied { old, new } => Event::Applied {
                old: old.map(object),
                new: object(new),
            },
            AnyEvent::Deleted(last) => Event::Deleted(object(last)),
            AnyEvent::Resync => Event::Resync,
        }
    }
}

/// An [`Event`] with its object's type erased.
enum AnyEvent {
    Applied { old: Option<Held>, new: Held },
    Deleted(Held),
    Resync,
}

/// The undelivered changes of one object, merged: the state that the subscriber saw last, and the
/// current state.
struct Pending {
    before: Option<Held>,
    now: Option<Held>,
    /// The newest state, which is kept after a deletion too.
    last: Held,
}

impl Pending {
    /// Returns the size of the states that the cache no longer has.
    fn outdated_bytes(&self) -> usize {
        let deleted = self.now.is_none().then_some(&self.last);
        self.before
            .iter()
            .chain(deleted)
            .map(|object| object.json_bytes())
            .sum()
    }
}

/// A subscriber's undelivered changes: one entry for each object, in the order of their first
/// change.
#[derive(Default)]
struct Queue {
    order: VecDeque<ObjectKey>,
    pending: HashMap<ObjectKey, Pending>,
    /// The sum of [`Pending::outdated_bytes`].
    outdated_bytes: usize,
    resync: bool,
    closed: bool,
}

/// Returns true for the objects that a subscriber is interested in.
type Filter = Box<dyn Fn(&Held) -> bool + Send + Sync>;

/// The queue through which the cache delivers changes to one subscriber.
pub(super) struct Mailbox {
    /// Without a filter, the subscriber gets every change.
    filter: Option<Filter>,
    queue: Mutex<Queue>,
    notify: Notify,
}

impl Mailbox {
    pub(super) fn close(&self) {
        self.queue.lock().closed = true;
        self.notify.notify_one();
    }

    /// Wakes the subscriber if anything is queued.
    pub(super) fn wake(&self) {
        let queue = self.queue.lock();
        if queue.resync || !queue.order.is_empty() {
            self.notify.notify_one();
        }
    }

    pub(super) fn new() -> Mailbox {
        Mailbox {
            filter: None,
            queue: Mutex::default(),
            notify: Notify::new(),
        }
    }

    pub(super) fn filtered(filter: Filter) -> Mailbox {
        Mailbox {
            filter: Some(filter),
            ..Mailbox::new()
        }
    }

    /// Returns true if the old or the new state passes the subscriber's filter.
    fn is_concerned(&self, old: Option<&Held>, new: &Held) -> bool {
        self.filter
            .as_ref()
            .is_none_or(|concerns| concerns(new) || old.is_some_and(concerns))
    }

    /// Queues the creation or modification of an object, if it passes the filter.
    pub(super) fn applied(&self, key: &ObjectKey, old: Option<&Held>, new: &Held) {
        if self.is_concerned(old, new) {
            self.queue.lock().put(key, old, Some(new), new);
        }
    }

    /// Queues the deletion of an object, if it passes the filter.
    pub(super) fn deleted(&self, key: &ObjectKey, old: &Held, last: &Held) {
        if self.is_concerned(Some(old), last) {
            self.queue.lock().put(key, Some(old), None, last);
        }
    }
}

impl Queue {
    /// Queues a change, or merges it with the object's pending one. A full queue is cleared and
    /// marked for a resync.
    fn put(&mut self, key: &ObjectKey, old: Option<&Held>, now: Option<&Held>, last: &Held) {
        if self.pending.len() >= MAX_PENDING || self.outdated_bytes > MAX_PENDING_BYTES {
            *self = Queue {
                resync: true,
                closed: self.closed,
                ..Queue::default()
            };
        }
        if let Some(pending) = self.pending.get_mut(key) {
            self.outdated_bytes -= pending.outdated_bytes();
            pending.now = now.cloned();
            pending.last = last.clone();
            self.outdated_bytes += pending.outdated_bytes();
            return;
        }
        self.order.push_back(key.clone());
        let pending = Pending {
            before: old.cloned(),
            now: now.cloned(),
            last: last.clone(),
        };
        self.outdated_bytes += pending.outdated_bytes();
        self.pending.insert(key.clone(), pending);
    }

    /// Drains the queue into `events`.
    fn take(&mut self, events: &mut VecDeque<AnyEvent>) {
        if std::mem::take(&mut self.resync) {
            events.push_back(AnyEvent::Resync);
        }
        for key in self.order.drain(..) {
            let Some(Pending { before, now, last }) = self.pending.remove(&key) else {
                continue;
            };
            match (before, now) {
                (Some(before), Some(now)) if before.uid() == now.uid() => {
                    events.push_back(AnyEvent::Applied {
                        old: Some(before),
                        new: now,
                    });
                }
                // Another object of the same name took its place.
                (Some(before), Some(now)) => {
                    events.push_back(AnyEvent::Deleted(before));
                    events.push_back(AnyEvent::Applied {
                        old: None,
                        new: now,
                    });
                }
                (None, Some(now)) => events.push_back(AnyEvent::Applied {
                    old: None,
                    new: now,
                }),
                (Some(_), None) => events.push_back(AnyEvent::Deleted(last)),
                // The object was created and deleted between two reads. A subscriber may be waiting
                // for its creation.
                (None, None) => {
                    events.push_back(AnyEvent::Applied {
                        old: None,
                        new: last.clone(),
                    });
                    events.push_back(AnyEvent::Deleted(last));
                }
            }
        }
        self.outdated_bytes = 0;
        self.order.shrink_to(ROOM_AT_REST);
        self.pending.shrink_to(ROOM_AT_REST);
    }
}

/// Receives the changes of an informer's cache. Dropping it ends the subscription.
pub struct Subscription<K> {
    mailbox: Arc<Mailbox>,
    ready: VecDeque<AnyEvent>,
    kind: PhantomData<fn() -> K>,
}

impl<K: 'static> Subscription<K> {
    pub(super) fn new(mailbox: Arc<Mailbox>) -> Subscription<K> {
        Subscription {
            mailbox,
            ready: VecDeque::new(),
            kind: PhantomData,
        }
    }

    /// Waits for the next change. Returns `None` when the informer has stopped. It is cancel-safe.
    pub async fn next(&mut self) -> Option<Event<K>> {
        fill(&self.mailbox, &mut self.ready)
            .await
            .then(|| self.ready.pop_front())
            .flatten()
            .map(Event::of)
    }

    /// Waits for a change, and returns all that are queued. Returns `None` when the informer has
    /// stopped.
    pub async fn batch(&mut self) -> Option<Vec<Event<K>>> {
        fill(&self.mailbox, &mut self.ready)
            .await
            .then(|| self.ready.drain(..).map(Event::of).collect())
    }

    /// Returns the queued changes without waiting.
    pub fn take_ready(&mut self) -> Vec<Event<K>> {
        self.mailbox.queue.lock().take(&mut self.ready);
        self.ready.drain(..).map(Event::of).collect()
    }
}

/// Waits until `ready` has an event, refilling it from the mailbox. Returns false if the mailbox is
/// closed and empty.
async fn fill(mailbox: &Mailbox, ready: &mut VecDeque<AnyEvent>) -> bool {
    loop {
        if !ready.is_empty() {
            return true;
        }
        ready.shrink_to(ROOM_AT_REST);
        let closed = {
            let mut queue = mailbox.queue.lock();
            queue.take(ready);
            queue.closed
        };
        if ready.is_empty() {
            if closed {
                return false;
            }
            mailbox.notify.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::super::held::hold;
    use super::*;
    use crate::Cached;

    fn object(name: &str, uid: &str) -> Held {
        let mut object = ConfigMap::default();
        object.metadata.name = Some(name.to_owned());
        object.metadata.uid = Some(uid.to_owned());
        hold(object, 1 << 20)
    }

    #[test]
    fn another_object_of_the_same_name_is_two_events() {
        let mailbox = Arc::new(Mailbox::new());
        let (first, second) = (object("a", "1"), object("a", "2"));
        mailbox.deleted(&first.key(), &first, &first);
        mailbox.applied(&second.key(), None, &second);
        let mut subscription = Subscription::<ConfigMap>::new(mailbox);
        let events = subscription.take_ready();
        assert!(
            matches!(&events[..], [Event::Deleted(gone), Event::Applied { old: None, new }]
            if gone.uid() == "1" && new.uid() == "2")
        );
    }

    #[test]
    fn past_the_limit_the_subscriber_is_told() {
        let mailbox = Arc::new(Mailbox::new());
        let shared = object("a", "1");
        for number in 0..=MAX_PENDING {
            mailbox.applied(&ObjectKey::cluster(&number.to_string()), None, &shared);
        }
        let mut subscription = Subscription::<ConfigMap>::new(mailbox);
        let events = subscription.take_ready();
        assert!(matches!(
            &events[..],
            [Event::Resync, Event::Applied { .. }]
        ));
    }

    #[test]
    fn a_slow_subscriber_does_not_keep_many_large_deleted_objects_in_memory() {
        let mailbox = Arc::new(Mailbox::new());
        let mut deleted = Vec::new();
        for number in 0..1000 {
            let large = object(&number.to_string(), "1");
            mailbox.applied(&large.key(), None, &large);
            mailbox.deleted(&large.key(), &large, &large);
            deleted.push(Arc::downgrade(&large));
        }
        let kept_bytes: usize = deleted
            .iter()
            .filter_map(|object| Some(object.upgrade()?.json_bytes()))
            .sum();
        assert!(kept_bytes <= MAX_PENDING_BYTES + (1 << 20), "{kept_bytes}");
        assert!(matches!(
            Subscription::<ConfigMap>::new(mailbox).take_ready()[0],
            Event::Resync
        ));
    }

    #[tokio::test]
    async fn the_room_that_a_crowd_took_is_given_back() {
        let mailbox = Arc::new(Mailbox::new());
        let shared = object("a", "1");
        for number in 0..10 * ROOM_AT_REST {
            mailbox.applied(&ObjectKey::cluster(&number.to_string()), None, &shared);
        }
        mailbox.close();
        let mut subscription = Subscription::<ConfigMap>::new(mailbox.clone());
        while subscription.next().await.is_some() {}
        let queue = mailbox.queue.lock();
        let rooms = [
            queue.order.capacity(),
            queue.pending.capacity(),
            subscription.ready.capacity(),
        ];
        assert!(
            rooms.iter().all(|room| *room < 2 * ROOM_AT_REST),
            "{rooms:?}"
        );
    }

    #[tokio::test]
    async fn a_subscription_ends_with_its_informer() {
        let mailbox = Arc::new(Mailbox::new());
        let first = object("a", "1");
        mailbox.applied(&first.key(), None, &first);
        mailbox.close();
        let mut subscription = Subscription::<ConfigMap>::new(mailbox);
        assert!(subscription.next().await.is_some());
        assert!(subscription.next().await.is_none());
    }
}
