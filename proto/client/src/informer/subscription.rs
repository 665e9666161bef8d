//! Changes on their way to one subscriber.
//!
//! A slow subscriber costs one entry for each object that changed since it last read: changes of one object join.
//! The number of entries is limited; past the limit they are dropped and the subscriber is told to read the store.

use std::collections::{HashMap, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::held::{Held, typed};
use crate::ObjectKey;
use crate::workqueue::ROOM_AT_REST;

/// Objects with undelivered changes, at most.
const MAX_PENDING: usize = 100_000;

/// A change of state.
#[derive(Debug)]
pub enum Event<K> {
    /// The object is new (`old` is `None`) or has changed.
    Applied { old: Option<Arc<K>>, new: Arc<K> },
    /// The object is gone; this is its last known state.
    Deleted(Arc<K>),
    /// Changes were dropped: whatever is derived from the cache is to be derived anew from its store.
    Resync,
}

impl<K: 'static> Event<K> {
    fn of(event: AnyEvent) -> Event<K> {
        let object = |held: Held| typed::<K>(&held).clone();
        match event {
            AnyEvent::Applied { old, new } => Event::Applied { old: old.map(object), new: object(new) },
            AnyEvent::Deleted(last) => Event::Deleted(object(last)),
            AnyEvent::Resync => Event::Resync,
        }
    }
}

/// An [`Event`] as the queue knows it.
enum AnyEvent {
    Applied { old: Option<Held>, new: Held },
    Deleted(Held),
    Resync,
}

/// What one object was when the subscriber last saw it, and what it is now.
struct Pending {
    before: Option<Held>,
    now: Option<Held>,
    last: Held,
}

struct Queue {
    order: VecDeque<ObjectKey>,
    pending: HashMap<ObjectKey, Pending>,
    resync: bool,
    closed: bool,
}

type Filter = Box<dyn Fn(&Held) -> bool + Send + Sync>;

pub(super) struct Mailbox {
    /// Without one, every object is of concern.
    filter: Option<Filter>,
    queue: Mutex<Queue>,
    notify: Notify,
}

impl Mailbox {
    pub(super) fn close(&self) {
        self.queue.lock().closed = true;
        self.notify.notify_one();
    }

    pub(super) fn wake(&self) {
        let queue = self.queue.lock();
        if queue.resync || !queue.order.is_empty() {
            self.notify.notify_one();
        }
    }

    pub(super) fn new() -> Mailbox {
        let queue = Queue { order: VecDeque::new(), pending: HashMap::new(), resync: false, closed: false };
        Mailbox { filter: None, queue: Mutex::new(queue), notify: Notify::new() }
    }

    pub(super) fn filtered(filter: Filter) -> Mailbox {
        Mailbox { filter: Some(filter), ..Mailbox::new() }
    }

    fn is_concerned(&self, old: Option<&Held>, new: &Held) -> bool {
        self.filter.as_ref().is_none_or(|concerns| concerns(new) || old.is_some_and(concerns))
    }

    pub(super) fn applied(&self, key: &ObjectKey, old: Option<&Held>, new: &Held) {
        if self.is_concerned(old, new) {
            self.queue.lock().put(key, old, Some(new), new);
        }
    }

    pub(super) fn deleted(&self, key: &ObjectKey, old: &Held, last: &Held) {
        if self.is_concerned(Some(old), last) {
            self.queue.lock().put(key, Some(old), None, last);
        }
    }
}

impl Queue {
    fn put(&mut self, key: &ObjectKey, old: Option<&Held>, now: Option<&Held>, last: &Held) {
        if let Some(pending) = self.pending.get_mut(key) {
            pending.now = now.cloned();
            pending.last = last.clone();
            return;
        }
        if self.pending.len() >= MAX_PENDING {
            self.order.clear();
            self.pending.clear();
            self.resync = true;
        }
        self.order.push_back(key.clone());
        let pending = Pending { before: old.cloned(), now: now.cloned(), last: last.clone() };
        self.pending.insert(key.clone(), pending);
    }

    fn take(&mut self, events: &mut VecDeque<AnyEvent>) {
        if std::mem::take(&mut self.resync) {
            events.push_back(AnyEvent::Resync);
        }
        for key in self.order.drain(..) {
            let Some(Pending { before, now, last }) = self.pending.remove(&key) else { continue };
            match (before, now) {
                (Some(before), Some(now)) if before.uid() == now.uid() => {
                    events.push_back(AnyEvent::Applied { old: Some(before), new: now });
                }
                // Another object of the same name took its place.
                (Some(before), Some(now)) => {
                    events.push_back(AnyEvent::Deleted(before));
                    events.push_back(AnyEvent::Applied { old: None, new: now });
                }
                (None, Some(now)) => events.push_back(AnyEvent::Applied { old: None, new: now }),
                (Some(_), None) => events.push_back(AnyEvent::Deleted(last)),
                // It came and went between two reads: whoever waits for its coming must learn of it.
                (None, None) => {
                    events.push_back(AnyEvent::Applied { old: None, new: last.clone() });
                    events.push_back(AnyEvent::Deleted(last));
                }
            }
        }
        self.order.shrink_to(ROOM_AT_REST);
        self.pending.shrink_to(ROOM_AT_REST);
    }
}

/// The receiving end. Dropping it ends the subscription.
pub struct Subscription<K> {
    mailbox: Arc<Mailbox>,
    ready: VecDeque<AnyEvent>,
    kind: PhantomData<fn() -> K>,
}

impl<K: 'static> Subscription<K> {
    pub(super) fn new(mailbox: Arc<Mailbox>) -> Subscription<K> {
        Subscription { mailbox, ready: VecDeque::new(), kind: PhantomData }
    }

    /// The next change; `None` when the informer has ended. Safe to drop and call again.
    pub async fn next(&mut self) -> Option<Event<K>> {
        fill(&self.mailbox, &mut self.ready).await.then(|| self.ready.pop_front()).flatten().map(Event::of)
    }

    /// All changes that are there, at least one; `None` when the informer has ended.
    pub async fn batch(&mut self) -> Option<Vec<Event<K>>> {
        fill(&self.mailbox, &mut self.ready).await.then(|| self.ready.drain(..).map(Event::of).collect())
    }

    /// The changes that are there now, perhaps none.
    pub fn take_ready(&mut self) -> Vec<Event<K>> {
        self.mailbox.queue.lock().take(&mut self.ready);
        self.ready.drain(..).map(Event::of).collect()
    }
}

/// Waits until something is ready; false at the end.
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
        hold(Arc::new(object))
    }

    #[test]
    fn another_object_of_the_same_name_is_two_events() {
        let mailbox = Arc::new(Mailbox::new());
        let (first, second) = (object("a", "1"), object("a", "2"));
        mailbox.deleted(&first.key(), &first, &first);
        mailbox.applied(&second.key(), None, &second);
        let mut subscription = Subscription::<ConfigMap>::new(mailbox);
        let events = subscription.take_ready();
        assert!(matches!(&events[..], [Event::Deleted(gone), Event::Applied { old: None, new }]
            if gone.uid() == "1" && new.uid() == "2"));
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
        assert!(matches!(&events[..], [Event::Resync, Event::Applied { .. }]));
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
        let rooms = [queue.order.capacity(), queue.pending.capacity(), subscription.ready.capacity()];
        assert!(rooms.iter().all(|room| *room < 2 * ROOM_AT_REST), "{rooms:?}");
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
