//! Kinds that come and go while the cache runs.
//!
//! The feed has passed over what was stored of a kind that nobody knew. So a new kind keeps what
//! the feed brings from now on, reads what is stored, and then takes what it kept from behind that.
//! A kind that goes is told so: its watches end when they have sent everything, and it follows the
//! store for as long as some request still reads it.

use std::sync::Arc;
use std::time::Duration;

use apiserver_registry::Kind;
use apiserver_storage::{Error, Store};

use super::changes::Changes;
use super::json::Json;
use super::kind_cache::KindCache;
use super::kinds::Kinds;
use super::{Cache, Snapshot};

const PAUSE: Duration = Duration::from_millis(50);

impl Cache {
    /// Adds kinds, and comes back when they are filled.
    pub async fn add(&self, store: &Store, kinds: &[Arc<Kind>]) {
        let missing =
            |kind: &Arc<Kind>| Arc::new(KindCache::missing(kind.clone(), self.memory.clone()));
        let added: Vec<_> = kinds.iter().map(missing).collect();
        self.change_kinds(|all| all.iter().chain(&added).cloned().collect());
        // Versions of one resource are read together.
        for all in
            added.chunk_by(|left, right| left.kind.storage_prefix == right.kind.storage_prefix)
        {
            while let Err(error) = self.join(store, all).await {
                tracing::warn!(%error, kind = ?all[0].kind, "what is stored of a new kind cannot be read yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn join(&self, store: &Store, kinds: &[Arc<KindCache>]) -> Result<(), Error> {
        loop {
            let listings = {
                let feed = self.feed.lock();
                // What came before this read is in it.
                kinds.iter().for_each(|kind_cache| kind_cache.miss());
                feed.is_filled.then_some(feed.listings)
            };
            let Some(listings) = listings else {
                // What fills the cache anew may fill these, too.
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let mut snapshots = vec![Snapshot::default(); kinds.len()];
            let prefix = &kinds[0].kind.storage_prefix;
            let revision = store
                .pages_with_prefix(prefix, 0)
                .for_each(|pair| {
                    let key = std::str::from_utf8(&pair.key)
                        .ok()
                        .and_then(|key| key.strip_prefix(&**prefix));
                    let Some(key) = key else { return };
                    for (kind_cache, snapshot) in kinds.iter().zip(&mut snapshots) {
                        snapshot.take_listed(kind_cache, key, &pair.value, pair.mod_revision);
                    }
                })
                .await?;
            let feed = self.feed.lock();
            let is_whole = feed.is_filled && feed.listings == listings;
            for (kind_cache, mut snapshot) in kinds.iter().zip(snapshots) {
                if is_whole && !kind_cache.is_filled() {
                    snapshot.revision = revision;
                    let missed = kind_cache.reset(snapshot, revision);
                    let mut changes = Changes::default();
                    for missed in missed {
                        let stored = missed.stored.as_ref().map(Json::bytes);
                        changes.add(kind_cache, &missed.key, stored.as_deref(), missed.revision);
                    }
                    changes.publish(self, self.revision());
                }
            }
            if kinds.iter().all(|kind_cache| kind_cache.is_filled()) {
                return Ok(());
            }
        }
    }

    /// These are served no more. Whoever reads one of them at this moment may end in peace.
    pub fn retire(&self, kinds: &[Arc<Kind>]) {
        let all = self.kinds.load();
        kinds
            .iter()
            .filter_map(|kind| all.of(kind))
            .for_each(|kind_cache| kind_cache.retire());
    }

    /// Forgets kinds that are served no more and that nobody reads.
    pub(super) fn forget(&self) {
        // Nobody but the cache itself has it, and nobody can get it from there.
        let is_unused = |kind_cache: &Arc<KindCache>| {
            kind_cache.is_retired() && Arc::strong_count(&kind_cache.kind) == 1
        };
        if self.kinds.load().all().iter().any(is_unused) {
            self.change_kinds(|kinds| {
                kinds
                    .iter()
                    .filter(|kind_cache| !is_unused(kind_cache))
                    .cloned()
                    .collect()
            });
        }
    }

    fn change_kinds(&self, change: impl FnOnce(&[Arc<KindCache>]) -> Vec<Arc<KindCache>>) {
        // The feed must not stand between two states of it.
        let _feed = self.feed.lock();
        let kinds = Kinds::new(change(self.kinds.load().all()));
        self.kinds.store(Arc::new(kinds));
    }
}
