//! The watch cache: every read and every watch is served from here.
//!
//! One watch on `/registry/` feeds all kinds, so the cache has one revision: it holds all that was
//! committed up to it. (A lone write of this process does not wait for that watch: `own_write.rs`.)
//! - A kind's objects are a persistent ordered set of shared [`Entry`]s: a reader takes a snapshot
//!   and walks it without a lock. Those that have not changed for long are compressed (`json.rs`),
//!   and what exceeds a share of the machine's memory is in a scratch file (`memory.rs`).
//! - A kind's recent events are a bounded ring. A watcher is a cursor into it and has no queue of
//!   its own; one that falls behind the ring's end is told so (410), never cut off silently.
//! - A consistent read asks the store how far it is (one question for all readers of a moment) and
//!   waits until the cache is there.
//! - Snapshots that `continue` tokens refer to are kept for a while; older ones are read from the
//!   store's history.

#![forbid(unsafe_code)]

mod canonical;
mod changes;
pub mod converted;
mod decode;
mod derived;
mod encode;
mod entry;
mod event;
mod feed;
mod follower;
mod handover;
mod head;
mod joining;
mod json;
mod kind_cache;
mod kinds;
mod listeners;
mod listing;
mod machine;
mod managed_fields;
mod memory;
pub mod node_view;
mod outline;
mod own_write;
pub mod query;
mod read_index;
mod ring;
mod scratch;
mod selection;
mod snapshot;
pub mod tap;
mod texts;
mod token;
mod trace;
mod translated;
mod undecryptable;
mod watch;
pub mod yielding;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use apiserver_registry::{Kind, Registry};
use apiserver_storage::Store;
use arc_swap::ArcSwap;
pub use canonical::as_served;
pub use decode::{decode, with_version};
pub use derived::Derived;
pub use encode::encode;
pub use entry::Entry;
pub use event::{Change, Event, frame};
pub use handover::Handover;
use keelson_objects::status::StatusError;
use keelson_process::health::HealthCheck;
use keelson_process::metrics::Metrics;
use kind_cache::KindCache;
use kinds::Kinds;
pub use listeners::{Listener, Listening};
pub use listing::Listing;
pub use memory::{Memory, Usage};
use own_write::OwnWrites;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use read_index::ReadIndex;
pub use selection::Selection;
pub use snapshot::Snapshot;
use tokio::sync::{Semaphore, watch as channel};
pub use trace::without_trace;
pub use watch::{Step, Timer, WatchItem, WatchStream};

/// Watches that are open at once.
const WATCHES: usize = 50_000;
/// How long upstream waits for a resourceVersion that the cache has not reached.
const FUTURE_REVISION_TIMEOUT: Duration = Duration::from_secs(3);
/// How often old events and snapshots are dropped.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

pub struct Cache {
    kinds: ArcSwap<Kinds>,
    memory: Arc<Memory>,
    revision: channel::Sender<i64>,
    /// Held by whoever makes changes visible.
    feed: Mutex<Feed>,
    /// The store has given up what was before this revision, as far as this server knows.
    compacted: AtomicI64,
    own_writes: OwnWrites,
    read_index: ReadIndex,
    tap: tap::Tap,
    /// Slots for watches.
    watches: Arc<Semaphore>,
    open_watches: Gauge,
    revision_gauge: Gauge,
}

#[derive(Default)]
struct Feed {
    /// The cache holds all up to its revision, and later changes may follow: not while it is
    /// listed.
    is_filled: bool,
    /// How often it was.
    listings: u64,
}

impl Cache {
    /// An empty cache over the kinds, and its feed, which runs until the process ends. `ready` is
    /// called when the first fill is complete, `failed` if the feed ends or the scratch file is
    /// damaged; `store_check` says whether the store is heard.
    pub fn start(
        registry: &Registry,
        store: &Store,
        metrics: &Metrics,
        memory: Arc<Memory>,
        store_check: HealthCheck,
        ready: impl FnOnce() + Send + 'static,
        failed: impl FnOnce(String) + Send + 'static,
    ) -> Arc<Cache> {
        let cache = Cache::new(registry, store, metrics, memory);
        let feed = keelson_process::spawn(feed::run(
            cache.clone(),
            store.clone(),
            store_check,
            Box::new(ready),
        ));
        let watched = cache.clone();
        keelson_process::spawn(async move {
            tokio::select! {
                Err(error) = feed => failed(format!("the watch cache failed: {error}")),
                damage = watched.memory.damaged() => failed(format!("the watch cache must be filled again: {damage}")),
                () = keelson_process::supervised!("cache-expiry", watched.expire_regularly()) => {}
            }
        });
        cache
    }

    /// Gives back what is kept only for a while, also when no request comes.
    async fn expire_regularly(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            self.memory.measure_machine();
            let now = tokio::time::Instant::now();
            self.kinds
                .load_full()
                .all()
                .iter()
                .for_each(|kind_cache| kind_cache.expire(now));
        }
    }

    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    fn new(
        registry: &Registry,
        store: &Store,
        metrics: &Metrics,
        memory: Arc<Memory>,
    ) -> Arc<Cache> {
        let cached = |kind: &Arc<Kind>| Arc::new(KindCache::new(kind.clone(), memory.clone()));
        let all = Kinds::new(registry.present().iter().map(cached).collect());
        let (revision, _) = channel::channel(0);
        let read_index = ReadIndex::start(store.clone(), revision.subscribe());
        let watches = Arc::new(Semaphore::new(WATCHES));
        Arc::new(Cache {
            kinds: ArcSwap::from_pointee(all),
            memory,
            revision,
            feed: Mutex::default(),
            compacted: AtomicI64::new(0),
            own_writes: OwnWrites::default(),
            read_index,
            tap: tap::Tap::default(),
            watches,
            open_watches: metrics.register("watches", "Number of open watches", Gauge::default()),
            revision_gauge: metrics.register(
                "cache_revision",
                "Revision of the watch cache",
                Gauge::default(),
            ),
        })
    }

    fn of(&self, kind: &Kind) -> Arc<KindCache> {
        self.kinds
            .load()
            .of(kind)
            .expect("a kind is there for as long as somebody has it")
            .clone()
    }

    /// The cache holds all that was committed up to here.
    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    pub fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        self.snapshot(kind).get(&kind.relative_key(namespace, name))
    }

    /// Returns a cluster-scoped object for a caller that cannot hold on to its kind, because that
    /// comes and goes.
    pub fn get_custom(&self, group: &str, resource: &str, name: &str) -> Option<Arc<Entry>> {
        let kinds = self.kinds.load();
        let mut versions = kinds
            .all()
            .iter()
            .rev()
            .filter(|it| it.kind.group == group && it.kind.resource == resource);
        versions.find_map(|it| it.current().get(&it.kind.relative_key("", name)))
    }

    pub fn snapshot(&self, kind: &Kind) -> Arc<Snapshot> {
        self.kinds
            .load()
            .of(kind)
            .expect("a kind is there for as long as somebody has it")
            .current()
    }

    /// Changes whenever an object of the kind has.
    pub fn changes(&self, kind: &Kind) -> channel::Receiver<u64> {
        self.of(kind).subscribe()
    }

    fn advance(&self, revision: i64) {
        self.revision_gauge.set(revision);
        self.revision.send_replace(revision);
    }

    /// Waits until the cache holds all that was committed before the call.
    pub async fn caught_up(&self, _store: &Store) -> Result<(), StatusError> {
        Ok(self.read_index.confirmed().await?)
    }

    /// Waits until the cache has reached `revision`, as long as upstream does.
    pub async fn reached(&self, revision: i64) -> Result<(), StatusError> {
        let mut present = self.revision.subscribe();
        let wait = tokio::time::timeout(
            FUTURE_REVISION_TIMEOUT,
            present.wait_for(|present| *present >= revision),
        );
        match wait.await {
            Ok(_) => Ok(()),
            Err(_) => {
                let asked = u64::try_from(revision).unwrap_or_default();
                let present = u64::try_from(self.revision()).unwrap_or_default();
                Err(StatusError::too_large_resource_version(asked, present, 1))
            }
        }
    }
}

impl apiserver_storage::compaction::History for Cache {
    fn revision(&self) -> i64 {
        Cache::revision(self)
    }

    fn give_up(&self, revision: i64) {
        self.compacted
            .store(revision, std::sync::atomic::Ordering::Relaxed);
    }
}
