//! Custom kinds: what becomes of CustomResourceDefinitions.
//!
//! Every server follows the definitions through its watch cache and serves what they define
//! ([`follow`]). Each of them also gives names ([`names`]) and cleans up ([`cleanup`]); their
//! writes depend on what was read, so it does not matter who is first.

mod cleanup;
mod conversion;
mod definition;
mod embedded;
mod follow;
mod kinds;
mod names;
mod status;
mod strategy;

use std::collections::HashSet;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_kinds::custom_resource_definition::{GROUP, RESOURCE};
use follow::Follower;
use tokio::task::JoinSet;

/// Before a status that could not be written is tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// The kinds of a definition that is not served, such as one from the history. They convert
/// nothing.
pub(crate) fn kinds_of(json: &bytes::Bytes) -> Vec<apiserver_registry::Kind> {
    let Ok(definition) = definition::Definition::read(json) else {
        return Vec::new();
    };
    let json = json.clone();
    kinds::of(
        &definition,
        &std::sync::Arc::new(apiserver_registry::Source::new(
            move || json.clone(),
            definition.digest,
        )),
    )
}

pub struct Custom {
    cluster: Cluster,
    follower: Follower,
    /// Definitions whose objects are being deleted, by uid.
    cleaning: HashSet<String>,
    cleanups: JoinSet<String>,
}

impl Custom {
    /// Serves what is defined already.
    pub async fn start(cluster: Cluster) -> Custom {
        let kind = cluster
            .registry()
            .served_resource(GROUP, RESOURCE)
            .expect("a built-in kind");
        let mut follower = Follower::new(kind);
        follower.follow(&cluster).await;
        Custom {
            cluster,
            follower,
            cleaning: HashSet::new(),
            cleanups: JoinSet::new(),
        }
    }

    /// Follows the definitions until the future is dropped.
    pub async fn keep(&mut self) {
        let mut changes = self.cluster.cache().changes(&self.follower.kind);
        loop {
            changes.borrow_and_update();
            self.follower.follow(&self.cluster).await;
            let is_settled = status::settle(&self.cluster, &self.follower).await;
            self.clean_up();
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                Some(ended) = self.cleanups.join_next() => {
                    if let Ok(uid) = ended {
                        self.cleaning.remove(&uid);
                    }
                }
                () = tokio::time::sleep(PAUSE), if !is_settled => {}
            }
        }
    }

    fn clean_up(&mut self) {
        for known in self.follower.known() {
            let metadata = &known.definition.metadata;
            if known.definition.awaits_cleanup() && self.cleaning.insert(metadata.uid.clone()) {
                let kind = self.follower.kind.clone();
                self.cleanups
                    .spawn(cleanup::run(self.cluster.clone(), kind, known.clone()));
            }
        }
    }
}
