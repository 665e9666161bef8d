//! Kinds that come and go while the cache runs.
//!
//! The feed has passed over what was stored of a kind that nobody knew. So a new kind keeps what the feed brings from now
//! on, reads what is stored, and then takes what it kept from behind that. A kind that goes is told so: its watches end
//! when they have sent everything, and it follows the store for as long as some request still reads it.

use std::{sync::Arc, time::Duration};

use super::{Cache, Snapshot, changes::Changes, kind_cache::KindCache, pages, places::Places};
use crate::{
    registry::Kind,
    storage::{Error, Store},
};

const PAUSE: Duration = Duration::from_millis(50);

impl Cache {
    /// Adds kinds, and comes back when they are filled.
    pub async fn add(&self, store: &Store, kinds: &[Arc<Kind>]) {
        let added: Vec<_> = kinds.iter().map(|kind| Arc::new(KindCache::missing(kind.clone()))).collect();
        self.change_places(|places| places.iter().chain(&added).cloned().collect());
        // Versions of one resource are read together.
        for places in added.chunk_by(|left, right| left.kind.storage_prefix == right.kind.storage_prefix) {
            while let Err(error) = self.join(store, places).await {
                tracing::warn!(%error, kind = ?places[0].kind, "what is stored of a new kind cannot be read yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn join(&self, store: &Store, places: &[Arc<KindCache>]) -> Result<(), Error> {
        loop {
            let listings = {
                let feed = self.feed.lock();
                // What came before this read is in it.
                places.iter().for_each(|place| place.miss());
                feed.is_filled.then_some(feed.listings)
            };
            let Some(listings) = listings else {
                // What fills the cache anew may fill these, too.
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let mut snapshots = vec![Snapshot::default(); places.len()];
            let prefix = &places[0].kind.storage_prefix;
            let revision = pages::read(store, prefix, 0, |pair| {
                let key = std::str::from_utf8(&pair.key).ok().and_then(|key| key.strip_prefix(&**prefix));
                let Some(key) = key else { return };
                for (place, snapshot) in places.iter().zip(&mut snapshots) {
                    snapshot.take_listed(place, key, &pair.value, pair.mod_revision);
                }
            })
            .await?;
            let feed = self.feed.lock();
            let is_whole = feed.is_filled && feed.listings == listings;
            for (place, mut snapshot) in places.iter().zip(snapshots) {
                if is_whole && !place.is_filled() {
                    snapshot.revision = revision;
                    let missed = place.reset(snapshot, revision);
                    let mut changes = Changes::default();
                    for missed in missed {
                        changes.add(place, &missed.key, missed.stored.as_deref(), missed.revision);
                    }
                    changes.publish(self, self.revision());
                }
            }
            if places.iter().all(|place| place.is_filled()) {
                return Ok(());
            }
        }
    }

    /// These are served no more. Whoever reads one of them at this moment may end in peace.
    pub fn retire(&self, kinds: &[Arc<Kind>]) {
        let places = self.places.load();
        kinds.iter().filter_map(|kind| places.of(kind)).for_each(|place| place.retire());
    }

    /// Forgets kinds that are served no more and that nobody reads.
    pub(super) fn forget(&self) {
        // Nobody but the cache itself has it, and nobody can get it from there.
        let is_unused = |place: &Arc<KindCache>| place.is_retired() && Arc::strong_count(&place.kind) == 1;
        if self.places.load().all().iter().any(is_unused) {
            self.change_places(|places| places.iter().filter(|place| !is_unused(place)).cloned().collect());
        }
    }

    fn change_places(&self, change: impl FnOnce(&[Arc<KindCache>]) -> Vec<Arc<KindCache>>) {
        // The feed must not stand between two states of it.
        let _feed = self.feed.lock();
        let places = Places::new(change(self.places.load().all()));
        self.places.store(Arc::new(places));
    }
}
