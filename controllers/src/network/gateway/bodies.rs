//! Follows all Secrets or ConfigMaps of the cluster, and keeps large values only of those that are
//! in use.
//!
//! One watch has every object, without its values if they are large. A large object that is needed
//! gets a watch of its own. So a CA bundle that was copied into each namespace costs nothing until
//! a route names it.

use std::collections::HashMap;
use std::sync::Arc;

use keelson_client::informer::{Event, InformerOptions, Snapshot};
use keelson_client::{Cached, ObjectKey, Resource};
use keelson_routing::sources::{Watch, Watcher};

/// The most that is kept of the values of an object that nothing may need. A certificate chain with
/// its key is smaller.
pub const MAX_UNUSED_BYTES: usize = 16 << 10;

/// An object whose values can be dropped.
pub trait Body: Cached {
    /// Drops the values if they have more than [`MAX_UNUSED_BYTES`] together.
    fn drop_if_large(&mut self);

    fn is_dropped(&self) -> bool;
}

pub struct Bodies<K> {
    resource: Resource,
    all: Watch<K>,
    large: HashMap<ObjectKey, Watch<K>>,
}

/// The objects at one moment. Those that were needed then have their values.
pub struct Loaded<K> {
    all: Snapshot<K>,
    large: HashMap<ObjectKey, Option<Arc<K>>>,
}

impl<K: Body> Bodies<K> {
    /// Only the changes of objects for which `is_needed` is true start a round.
    pub fn start(
        watcher: &Watcher,
        resource: Resource,
        is_needed: impl Fn(&ObjectKey) -> bool + Send + Sync + 'static,
    ) -> Bodies<K> {
        let matters = move |event: &Event<K>| match event {
            Event::Applied { new: object, .. } | Event::Deleted(object) => is_needed(&object.key()),
            Event::Resync => true,
        };
        let all = watcher.watch_if(
            &resource,
            InformerOptions::default().transform(K::drop_if_large),
            matters,
        );
        Bodies {
            resource,
            all,
            large: HashMap::new(),
        }
    }

    /// Watches the large ones among the `needed` objects. Returns `None` while a watch has not
    /// synced.
    pub fn load<'a>(
        &mut self,
        watcher: &Watcher,
        needed: impl Iterator<Item = &'a ObjectKey>,
    ) -> Option<Loaded<K>> {
        self.all.has_synced().then_some(())?;
        let (all, mut before) = (self.all.store(), std::mem::take(&mut self.large));
        for key in needed.filter(|key| all.get_key(key).is_some_and(|object| object.is_dropped())) {
            let start = || {
                let by_name = format!("metadata.name={}", key.name);
                watcher.watch(
                    &self.resource,
                    InformerOptions::default()
                        .namespace(&*key.namespace)
                        .fields(by_name),
                )
            };
            self.large
                .entry(key.clone())
                .or_insert_with(|| before.remove(key).unwrap_or_else(start));
        }
        self.large
            .values()
            .all(|watch| watch.has_synced())
            .then_some(())?;
        let large = self
            .large
            .iter()
            .map(|(key, watch)| (key.clone(), watch.get_key(key)))
            .collect();
        Some(Loaded { all, large })
    }
}

impl<K: Body> Loaded<K> {
    pub fn get(&self, key: &ObjectKey) -> Option<&K> {
        match self.large.get(key) {
            Some(whole) => whole.as_deref(),
            None => self.all.get_key(key).map(|object| &**object),
        }
    }
}
