//! What is served now. Kinds come and go with their definitions; a reader gets those of one moment,
//! and waits for nobody.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::{Extension, Kind, Kinds};

pub struct Registry {
    /// They are there for good, and come first.
    built_in: Kinds,
    present: ArcSwap<Kinds>,
    /// How many kinds there have ever been.
    count: AtomicUsize,
    /// The number of the present [`Kinds`].
    changes: watch::Sender<u64>,
    /// The revision of the newest definition that they follow.
    followed: watch::Sender<i64>,
}

impl Registry {
    pub fn new(kinds: Vec<Kind>) -> Registry {
        let count = AtomicUsize::new(0);
        let built_in: Vec<Arc<Kind>> = kinds
            .into_iter()
            .map(|kind| numbered(&count, kind))
            .collect();
        let present = ArcSwap::from_pointee(Kinds::new(0, built_in.clone(), Vec::new()));
        let built_in = Kinds::new(0, built_in, Vec::new());
        let (changes, followed) = (watch::Sender::new(0), watch::Sender::new(0));
        Registry {
            built_in,
            present,
            count,
            changes,
            followed,
        }
    }

    /// All kinds of this moment.
    pub fn present(&self) -> Arc<Kinds> {
        self.present.load_full()
    }

    /// The kind served at group/version/resource.
    pub fn served(&self, group: &str, version: &str, resource: &str) -> Option<Arc<Kind>> {
        self.present.load().find(group, version, resource).cloned()
    }

    /// The kind of a resource in whichever version comes first.
    pub fn served_resource(&self, group: &str, resource: &str) -> Option<Arc<Kind>> {
        self.present.load().find_resource(group, resource).cloned()
    }

    /// The built-in kinds.
    pub fn kinds(&self) -> &[Arc<Kind>] {
        self.built_in.as_slice()
    }

    /// As [`served`](Self::served), of the built-in kinds alone: these can be lent, since they
    /// stay.
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.built_in.find(group, version, resource)
    }

    /// The same for [`served_resource`](Self::served_resource).
    pub fn find_resource(&self, group: &str, resource: &str) -> Option<&Arc<Kind>> {
        self.built_in.find_resource(group, resource)
    }

    /// The built-in kind of this name, in any version.
    pub fn find_kind(&self, group: &str, kind: &str) -> Option<&Arc<Kind>> {
        self.built_in
            .iter()
            .find(|known| known.group == group && known.kind == kind)
    }

    /// Prepares a kind that is to be served beside the built-in ones: it has a index in the watch
    /// cache from here on.
    pub fn number(&self, kind: Kind) -> Arc<Kind> {
        numbered(&self.count, kind)
    }

    /// From now on these are served beside the built-in ones, and no others. The watch cache must
    /// hold them already.
    pub fn serve(&self, custom: Vec<Arc<Kind>>) {
        let all = self.built_in.iter().cloned().chain(custom).collect();
        self.changes.send_modify(|number| {
            *number += 1;
            self.present.store(Arc::new(Kinds::new(
                *number,
                all,
                self.present().extensions.clone(),
            )));
        });
    }

    /// From now on other servers serve these.
    pub fn extend(&self, extensions: Vec<Arc<Extension>>) {
        self.changes.send_if_modified(|number| {
            let present = self.present();
            if present.extensions == extensions {
                return false;
            }
            *number += 1;
            self.present.store(Arc::new(Kinds::new(
                *number,
                present.iter().cloned().collect(),
                extensions,
            )));
            true
        });
    }

    /// What is served follows all definitions up to this revision.
    pub fn follows(&self, revision: i64) {
        self.followed.send_replace(revision);
    }

    /// Waits until it does.
    pub async fn followed(&self, revision: i64) {
        // The sender is here.
        let _ = self
            .followed
            .subscribe()
            .wait_for(|followed| *followed >= revision)
            .await;
    }

    /// Changes whenever other kinds are served.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

fn numbered(count: &AtomicUsize, mut kind: Kind) -> Arc<Kind> {
    kind.index = count.fetch_add(1, Ordering::Relaxed);
    Arc::new(kind)
}
