//! The objects, their indexes and their subscribers, changed together under one lock.
//!
//! The maps are persistent: a snapshot is a few pointers, and a change copies only the path to what
//! it changes.

use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use imbl::{HashMap, OrdMap};
use parking_lot::RwLock;

use super::held::{Held, typed};
use super::index::AnyIndex;
use super::subscription::Mailbox;
use crate::ObjectKey;

pub(super) type Objects = OrdMap<ObjectKey, Held>;
/// One index: the objects under each indexed value.
type IndexMap = HashMap<Arc<str>, Objects>;

/// A cache's objects and indexes, and its change counter. Cheap to clone.
#[derive(Clone)]
struct Contents {
    objects: Objects,
    indexes: Vec<(&'static str, IndexMap)>,
    changes: u64,
}

/// The state of a cache at one moment.
pub struct Snapshot<K> {
    contents: Contents,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Snapshot<K> {
    fn clone(&self) -> Self {
        Snapshot {
            contents: self.contents.clone(),
            kind: PhantomData,
        }
    }
}

impl<K: 'static> Snapshot<K> {
    pub fn len(&self) -> usize {
        self.contents.objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.contents.objects.is_empty()
    }

    /// How often the cache has changed. Two snapshots of one cache with the same number are the
    /// same.
    pub fn changes(&self) -> u64 {
        self.contents.changes
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<K>> {
        self.get_key(&ObjectKey::new(namespace, name))
    }

    pub fn get_key(&self, key: &ObjectKey) -> Option<&Arc<K>> {
        self.contents.objects.get(key).map(typed)
    }

    /// Iterates over all objects, ordered by namespace and name.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &Arc<K>)> {
        self.contents
            .objects
            .iter()
            .map(|(key, object)| (key, typed(object)))
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<K>> {
        self.contents.objects.values().map(typed)
    }

    /// Iterates over the objects of one namespace, ordered by name.
    pub fn namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<K>> {
        let first = ObjectKey::new(namespace, "");
        let range = self.contents.objects.range(first..);
        range
            .take_while(move |(key, _)| &*key.namespace == namespace)
            .map(|(_, object)| typed(object))
    }

    /// Iterates over the objects that the index `name` lists under `value`.
    pub fn by_index(&self, name: &str, value: &str) -> impl Iterator<Item = &Arc<K>> {
        let index = self
            .contents
            .indexes
            .iter()
            .find(|(index, _)| *index == name);
        let found = index.and_then(|(_, values)| values.get(value));
        found.into_iter().flat_map(OrdMap::values).map(typed)
    }
}

/// Everything that the cache's lock protects: its contents and its subscribers.
struct State {
    contents: Contents,
    subscribers: Vec<Weak<Mailbox>>,
    closed: bool,
}

/// A watch event for one object: it was added or modified, or it was deleted.
pub(super) enum Change {
    Applied(Held),
    Deleted(Held),
}

/// An informer's type-erased object store, which maintains the indexes and notifies the
/// subscribers.
pub(super) struct Cache {
    functions: Vec<AnyIndex>,
    state: RwLock<State>,
}

impl Drop for Cache {
    fn drop(&mut self) {
        close(self.state.get_mut());
    }
}

/// Marks the cache as closed, and ends every subscription.
fn close(state: &mut State) {
    state.closed = true;
    for mailbox in state
        .subscribers
        .drain(..)
        .filter_map(|mailbox| mailbox.upgrade())
    {
        mailbox.close();
    }
}

impl Cache {
    pub(super) fn new(functions: Vec<AnyIndex>) -> Cache {
        let indexes = functions
            .iter()
            .map(|index| (index.name, IndexMap::new()))
            .collect();
        let contents = Contents {
            objects: Objects::new(),
            indexes,
            changes: 0,
        };
        Cache {
            functions,
            state: RwLock::new(State {
                contents,
                subscribers: Vec::new(),
                closed: false,
            }),
        }
    }

    pub(super) fn snapshot<K>(&self) -> Snapshot<K> {
        Snapshot {
            contents: self.state.read().contents.clone(),
            kind: PhantomData,
        }
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<Held> {
        self.state.read().contents.objects.get(key).cloned()
    }

    pub(super) fn has_any_in(&self, namespace: &str) -> bool {
        let objects = &self.state.read().contents.objects;
        let first = || objects.get_next(&ObjectKey::new(namespace, ""));
        !objects.is_empty() && first().is_some_and(|(key, _)| *key.namespace == *namespace)
    }

    /// Adds a subscriber to all objects, and returns its queue.
    pub(super) fn subscribe(&self) -> Arc<Mailbox> {
        self.attach(Mailbox::new())
    }

    /// Registers a subscriber's queue, after filling it with every current object as a new one.
    pub(super) fn attach(&self, mailbox: Mailbox) -> Arc<Mailbox> {
        let mut state = self.state.write();
        let mailbox = Arc::new(mailbox);
        for (key, object) in state.contents.objects.iter() {
            mailbox.applied(key, None, object);
        }
        if state.closed {
            mailbox.close();
        } else {
            state.subscribers.push(Arc::downgrade(&mailbox));
        }
        mailbox
    }

    /// Applies watch events in order under one lock, and wakes the subscribers.
    pub(super) fn apply(&self, changes: Vec<Change>) {
        let mut state = self.state.write();
        for change in changes {
            match change {
                Change::Applied(object) => self.insert(&mut state, object.key(), object),
                Change::Deleted(object) => self.remove(&mut state, &object.key(), &object),
            }
        }
        wake(&mut state);
    }

    /// Replaces all objects after a relist. Subscribers get events only for the differences.
    pub(super) fn replace(&self, objects: Objects) {
        let mut state = self.state.write();
        let old = state.contents.objects.clone();
        for (key, object) in old.iter().filter(|(key, _)| !objects.contains_key(*key)) {
            self.remove(&mut state, key, object);
        }
        for (key, object) in objects {
            let present = old.get(&key);
            let known = present.is_some_and(|present| {
                present.resource_version() == object.resource_version()
                    && present.uid() == object.uid()
            });
            if !known {
                self.insert(&mut state, key, object);
            }
        }
        wake(&mut state);
    }

    /// Ends every subscription. The objects stay readable.
    pub(super) fn close(&self) {
        close(&mut self.state.write());
    }

    /// Adds or replaces an object, updates the indexes, and queues the event for the subscribers.
    fn insert(&self, state: &mut State, key: ObjectKey, object: Held) {
        let old = state.contents.objects.insert(key.clone(), object.clone());
        state.contents.changes += 1;
        for (function, (_, values)) in self.functions.iter().zip(&mut state.contents.indexes) {
            let after = (function.function)(&object);
            for value in old.iter().flat_map(|old| (function.function)(old)) {
                if !after.contains(&value) {
                    unindex(values, &value, &key);
                }
            }
            for value in after {
                values
                    .entry(value.as_str().into())
                    .or_default()
                    .insert(key.clone(), object.clone());
            }
        }
        for mailbox in state.subscribers.iter().filter_map(Weak::upgrade) {
            mailbox.applied(&key, old.as_ref(), &object);
        }
    }

    /// Removes an object and its index entries, and queues a deletion with its `last` state for the
    /// subscribers.
    fn remove(&self, state: &mut State, key: &ObjectKey, last: &Held) {
        let Some(old) = state.contents.objects.remove(key) else {
            return;
        };
        state.contents.changes += 1;
        for (function, (_, values)) in self.functions.iter().zip(&mut state.contents.indexes) {
            for value in (function.function)(&old) {
                unindex(values, &value, key);
            }
        }
        for mailbox in state.subscribers.iter().filter_map(Weak::upgrade) {
            mailbox.deleted(key, &old, last);
        }
    }
}

/// Removes `key` from the index entry for `value`, and drops the entry if it becomes empty.
fn unindex(values: &mut IndexMap, value: &str, key: &ObjectKey) {
    if let Some(objects) = values.get_mut(value) {
        objects.remove(key);
        if objects.is_empty() {
            values.remove(value);
        }
    }
}

/// Wakes the subscribers, and forgets those that are gone.
fn wake(state: &mut State) {
    state.subscribers.retain(|mailbox| match mailbox.upgrade() {
        Some(mailbox) => {
            mailbox.wake();
            true
        }
        None => false,
    });
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;

    use super::super::held::hold;
    use super::super::subscription::Event;
    use super::super::subscription::Subscription;
    use super::super::{Index, index};
    use super::*;
    use crate::Cached;

    fn pod(name: &str, node: &str, version: &str) -> Held {
        let mut pod = Pod::default();
        pod.metadata.name = Some(name.to_owned());
        pod.metadata.namespace = Some("ns".to_owned());
        pod.metadata.uid = Some(format!("uid-{name}"));
        pod.metadata.resource_version = Some(version.to_owned());
        pod.spec.get_or_insert_default().node_name = Some(node.to_owned());
        hold(pod, 0)
    }

    fn cache() -> Cache {
        Cache::new(vec![
            Index {
                name: index::NODE,
                function: index::node_name,
            }
            .into(),
        ])
    }

    fn describe(event: &Event<Pod>) -> String {
        match event {
            Event::Applied { old, new } => {
                let old = old
                    .as_ref()
                    .map(|old| old.resource_version().to_owned())
                    .unwrap_or_default();
                format!("applied {} {old}->{}", new.key(), new.resource_version())
            }
            Event::Deleted(object) => format!("deleted {}", object.key()),
            Event::Resync => "resync".to_owned(),
        }
    }

    #[test]
    fn indexes_follow_the_objects() {
        let cache = cache();
        cache.apply(vec![
            Change::Applied(pod("a", "n1", "1")),
            Change::Applied(pod("b", "n1", "2")),
        ]);
        let before = cache.snapshot::<Pod>();
        cache.apply(vec![
            Change::Applied(pod("a", "n2", "3")),
            Change::Deleted(pod("b", "n1", "4")),
        ]);
        let names = |snapshot: &Snapshot<Pod>, node: &str| {
            snapshot
                .by_index(index::NODE, node)
                .map(|pod| pod.key().name.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(&before, "n1"), ["a", "b"]);
        assert!(names(&cache.snapshot(), "n1").is_empty());
        assert_eq!(names(&cache.snapshot(), "n2"), ["a"]);
        assert_eq!(before.namespace("ns").count(), 2);
        assert_eq!(before.namespace("other").count(), 0);
        assert_eq!(
            ["n", "ns", "other"].map(|namespace| cache.has_any_in(namespace)),
            [false, true, false]
        );
    }

    #[test]
    fn a_subscriber_sees_every_object_and_joined_changes() {
        let cache = cache();
        cache.apply(vec![Change::Applied(pod("a", "", "1"))]);
        let mut subscription = Subscription::new(cache.subscribe());
        cache.apply(vec![
            Change::Applied(pod("a", "", "2")),
            Change::Applied(pod("b", "", "3")),
        ]);
        cache.apply(vec![
            Change::Applied(pod("b", "", "4")),
            Change::Applied(pod("c", "", "5")),
        ]);
        cache.apply(vec![Change::Deleted(pod("c", "", "6"))]);
        let events: Vec<String> = subscription.take_ready().iter().map(describe).collect();
        assert_eq!(
            events,
            [
                "applied ns/a ->2",
                "applied ns/b ->4",
                "applied ns/c ->6",
                "deleted ns/c"
            ]
        );
        cache.apply(vec![Change::Applied(pod("a", "", "7"))]);
        cache.apply(vec![Change::Deleted(pod("a", "", "8"))]);
        let events: Vec<String> = subscription.take_ready().iter().map(describe).collect();
        assert_eq!(events, ["deleted ns/a"]);
    }

    #[test]
    fn a_subscriber_hears_only_of_what_concerns_it_or_did() {
        let cache = cache();
        cache.apply(vec![
            Change::Applied(pod("a", "n1", "1")),
            Change::Applied(pod("b", "n2", "2")),
        ]);
        let on_first = Mailbox::filtered(Box::new(|pod| index::node_name(typed(pod)) == ["n1"]));
        let mut subscription = Subscription::new(cache.attach(on_first));
        let mut after = |change| {
            cache.apply(vec![change]);
            subscription
                .take_ready()
                .iter()
                .map(describe)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            after(Change::Applied(pod("b", "n3", "3"))),
            ["applied ns/a ->1"]
        );
        assert_eq!(
            after(Change::Applied(pod("b", "n1", "4"))),
            ["applied ns/b 3->4"]
        );
        assert_eq!(
            after(Change::Applied(pod("a", "n2", "5"))),
            ["applied ns/a 1->5"]
        );
        assert!(after(Change::Deleted(pod("a", "n2", "6"))).is_empty());
        assert_eq!(
            after(Change::Deleted(pod("b", "n1", "7"))),
            ["deleted ns/b"]
        );
    }

    #[test]
    fn a_replaced_state_reaches_subscribers_as_the_difference() {
        let cache = cache();
        cache.apply(vec![
            Change::Applied(pod("a", "", "1")),
            Change::Applied(pod("b", "", "2")),
        ]);
        let mut subscription = Subscription::new(cache.subscribe());
        subscription.take_ready();
        let objects = [pod("b", "", "2"), pod("c", "", "9")]
            .into_iter()
            .map(|pod| (pod.key(), pod))
            .collect();
        cache.replace(objects);
        let events: Vec<String> = subscription.take_ready().iter().map(describe).collect();
        assert_eq!(events, ["deleted ns/a", "applied ns/c ->9"]);
        assert_eq!(cache.snapshot::<Pod>().len(), 2);
    }
}
