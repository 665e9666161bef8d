//! A cache of one resource that one watch keeps current.
//!
//! The present state arrives as a watch-list (KEP-3157) and is swapped in at once when it is
//! complete; after that the cache follows the stream, resumes after a break where it was, and
//! starts over only when the server has forgotten that place. Readers get [`Snapshot`]s, which
//! share their objects and never wait for the writer; subscribers get every change of state, joined
//! per object if they are slow, and never silently less.

mod cache;
mod freshness;
mod held;
pub mod index;
mod reflector;
mod saved;
mod subscription;
mod unreadable;

use std::marker::PhantomData;
use std::sync::Arc;

use keelson_process::Shutdown;
use tokio::sync::watch;

pub use cache::Snapshot;
pub use freshness::{Freshness, OwnWrites};
pub use index::{Index, IndexFunction};
pub use subscription::{Event, Subscription};

use crate::{Api, Cached, Client, Object, ObjectKey};
use held::typed;

/// Selects the objects that an informer caches, and how it indexes and trims them.
pub struct InformerOptions<K> {
    /// Empty means all namespaces.
    pub namespace: String,
    pub label_selector: String,
    pub field_selector: String,
    pub indexes: Vec<Index<K>>,
    /// Trims each object before it is cached, to save memory. `managedFields` is always removed.
    pub transform: Option<fn(&mut K)>,
}

impl<K> Default for InformerOptions<K> {
    fn default() -> Self {
        InformerOptions {
            namespace: String::new(),
            label_selector: String::new(),
            field_selector: String::new(),
            indexes: Vec::new(),
            transform: None,
        }
    }
}

impl<K> InformerOptions<K> {
    #[must_use]
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.namespace = namespace.into();
        self
    }

    /// Caches only the objects that match this label selector.
    #[must_use]
    pub fn labels(mut self, selector: impl Into<String>) -> Self {
        self.label_selector = selector.into();
        self
    }

    /// Caches only the objects that match this field selector.
    #[must_use]
    pub fn fields(mut self, selector: impl Into<String>) -> Self {
        self.field_selector = selector.into();
        self
    }

    /// Adds the index `name`, which lists each object under the values that `function` returns.
    #[must_use]
    pub fn index(mut self, name: &'static str, function: IndexFunction<K>) -> Self {
        self.indexes.push(Index { name, function });
        self
    }

    /// Sets a function that trims each object before it is cached.
    #[must_use]
    pub fn transform(mut self, transform: fn(&mut K)) -> Self {
        self.transform = Some(transform);
        self
    }
}

#[keelson_process::boxed]
async fn until_synced(mut synced: watch::Receiver<bool>) -> bool {
    synced.wait_for(|synced| *synced).await.is_ok()
}

/// Ends the watch when the last handle of an informer is gone.
struct StopOnDrop(Shutdown);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.begin();
    }
}

/// A local cache of one resource, which a watch keeps current. Cheap to clone; the watch ends with
/// the last clone or at shutdown.
pub struct Informer<K> {
    cache: Arc<cache::Cache>,
    freshness: Arc<Freshness>,
    synced: watch::Receiver<bool>,
    unreadable: Arc<unreadable::Unreadable>,
    _stop: Arc<StopOnDrop>,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Informer {
            cache: self.cache.clone(),
            freshness: self.freshness.clone(),
            synced: self.synced.clone(),
            unreadable: self.unreadable.clone(),
            _stop: self._stop.clone(),
            kind: PhantomData,
        }
    }
}

impl<K: Object> Informer<K> {
    /// Starts watching and caching the objects of kind `K` in the background.
    pub fn start(client: &Client, options: InformerOptions<K>, shutdown: &Shutdown) -> Informer<K> {
        let api = client.namespaced::<K>(&options.namespace);
        Informer::start_on(api, options, shutdown)
    }
}

impl<K: Cached> Informer<K> {
    /// Starts watching and caching the resource of `api`, in `api`'s namespace. `options.namespace`
    /// is ignored.
    pub fn start_on(api: Api<K>, options: InformerOptions<K>, shutdown: &Shutdown) -> Informer<K> {
        let shutdown = shutdown.child();
        let cache = Arc::new(cache::Cache::new(
            options.indexes.into_iter().map(Into::into).collect(),
        ));
        let (sender, synced) = watch::channel(false);
        let freshness = Arc::new(Freshness {
            cache: cache.clone(),
            progress: Arc::default(),
            client: api.client().for_reading(),
            target: api.target("", ""),
        });
        let unreadable = Arc::new(unreadable::Unreadable::new());
        let reflector = reflector::Reflector {
            progress: freshness.progress.clone(),
            client: api.client().clone(),
            target: api.target("", ""),
            label_selector: options.label_selector,
            field_selector: options.field_selector,
            view: K::WATCH_VIEW,
            read: reflector::read(options.transform),
            cache: cache.clone(),
            synced: Arc::new(sender),
            unreadable: unreadable.clone(),
            shutdown: shutdown.clone(),
        };
        reflector.start();
        Informer {
            cache,
            freshness,
            synced,
            unreadable,
            _stop: Arc::new(StopOnDrop(shutdown)),
            kind: PhantomData,
        }
    }

    /// Waits until the initial list is cached. Returns false if the informer stopped before that.
    pub async fn synced(&self) -> bool {
        until_synced(self.synced.clone()).await
    }

    /// Resolves when the cache shows a state of this object, or that there is none. Unlike
    /// [`synced`](Self::synced) it also waits while the object exists and has never been readable.
    pub async fn known(&self, key: &ObjectKey) {
        if self.synced().await {
            let mut keys = self.unreadable.keys.subscribe();
            // The wait cannot fail, because `self` owns the sender.
            let _ = keys
                .wait_for(|keys| !keys.contains(key) || self.cache.get(key).is_some())
                .await;
        }
    }

    pub fn has_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Returns a handle for waiting until the cache is up to date. The handle does not keep the
    /// watch running.
    pub fn freshness(&self) -> Freshness {
        Freshness::clone(&self.freshness)
    }

    /// Returns a snapshot of the cached objects.
    pub fn store(&self) -> Snapshot<K> {
        self.cache.snapshot()
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.get_key(&ObjectKey::new(namespace, name))
    }

    pub fn get_key(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.cache
            .get(key)
            .map(|object| typed::<K>(&object).clone())
    }

    /// Returns the objects that the index `name` lists under `value`, or none if there is no such
    /// index.
    pub fn by_index(&self, name: &str, value: &str) -> Vec<Arc<K>> {
        self.store().by_index(name, value).cloned().collect()
    }

    /// Subscribes to changes. The subscription first delivers every cached object as a new one.
    pub fn subscribe(&self) -> Subscription<K> {
        Subscription::new(self.cache.subscribe())
    }

    /// Subscribes only to the changes for which `concerns` is true of the old or the new object.
    /// Other changes cause no wake-up.
    ///
    /// `concerns` runs under this cache's lock, so it must not read a cache whose own filters read
    /// this one.
    pub fn subscribe_to(
        &self,
        concerns: impl Fn(&K) -> bool + Send + Sync + 'static,
    ) -> Subscription<K> {
        let mailbox =
            subscription::Mailbox::filtered(Box::new(move |object| concerns(typed(object))));
        Subscription::new(self.cache.attach(mailbox))
    }

    /// Whether the namespace has any object.
    pub fn has_any_in(&self, namespace: &str) -> bool {
        self.cache.has_any_in(namespace)
    }
}
