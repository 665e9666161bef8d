//! How far a cache has come, and waiting until it shows what a client has written.
//!
//! Whoever acts on a cache that lacks their own last write does the same again: it creates a second pod, or deletes another
//! one. [`OwnWrites`] notes what a client writes to the kinds that it reads, and waits until the caches have seen it.

use std::sync::Arc;
use std::time::Duration;

use keelson_wire::api::{self as wire, CallResponse, Verb};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::cache::Cache;
use crate::client::{Call, WriteObserver};
use crate::{Client, Error, ObjectKey};

/// A cache that has not moved for so long may have nothing to see, and the server is asked how far it is.
const STANDSTILL: Duration = Duration::from_millis(250);
/// Removals that are remembered one by one. Beyond that, the server is asked.
const MAX_REMOVED: usize = 1_024;

/// What a reflector shares with those who wait for it.
#[derive(Default)]
pub(super) struct Progress {
    /// The cache shows every change up to this revision.
    pub revision: watch::Sender<u64>,
    /// Makes the reflector ask for a bookmark.
    pub bookmark_wanted: Notify,
}

/// A cache of any kind, for those who only wait for it.
#[derive(Clone)]
pub struct Freshness {
    pub(super) cache: Arc<Cache>,
    pub(super) progress: Arc<Progress>,
    pub(super) client: Client,
    pub(super) target: wire::Target,
}

/// What is read of a response: of an object, a list or a Status.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    kind: String,
    metadata: Metadata,
    details: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    uid: String,
    resource_version: String,
    deletion_timestamp: Option<IgnoredAny>,
    deletion_grace_period_seconds: Option<i64>,
    finalizers: Option<Vec<IgnoredAny>>,
}

impl Freshness {
    /// Returns when the cache shows everything that was written, by anybody, before the call.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let options = wire::Options { limit: 1, ..wire::Options::default() };
        let target = self.target.clone();
        let list = Call { verb: Verb::List, target, options, body: bytes::Bytes::new(), content_type: "" };
        let list: Response = crate::watch::object(&self.client.call(list).await?)?;
        let revision = list.metadata.resource_version.parse().unwrap_or_default();
        if *self.progress.revision.borrow() < revision {
            self.progress.bookmark_wanted.notify_one();
        }
        self.reach(revision).await;
        Ok(())
    }

    async fn reach(&self, revision: u64) {
        while !self.moves_until(|reached| reached >= revision).await {
            self.progress.bookmark_wanted.notify_one();
        }
    }

    /// False if the cache comes to a standstill before the condition holds.
    async fn moves_until(&self, holds: impl Fn(u64) -> bool) -> bool {
        let mut reached = self.progress.revision.subscribe();
        loop {
            let now = *reached.borrow_and_update();
            if holds(now) {
                return true;
            }
            if timeout(STANDSTILL, reached.changed()).await.is_err() {
                return false;
            }
        }
    }

    async fn show(&self, unseen: &Unseen) -> Result<(), Error> {
        if unseen.is_in_doubt {
            return self.catch_up().await;
        }
        self.reach(unseen.revision).await;
        for (key, uid) in &unseen.removed {
            let is_gone = |_| self.cache.get(key).is_none_or(|object| object.uid() != uid);
            // A busy cache never stands still, and the object may have stayed after all.
            if timeout(STANDSTILL * 4, self.moves_until(is_gone)).await != Ok(true) {
                return self.catch_up().await;
            }
        }
        Ok(())
    }

    fn covers(&self, written: &wire::Target) -> bool {
        let own = &self.target;
        (&own.group, &own.resource) == (&written.group, &written.resource)
            && (own.namespace.is_empty() || own.namespace == written.namespace)
    }
}

/// Writes that a cache may not show yet.
#[derive(Clone, Debug, Default, PartialEq)]
struct Unseen {
    revision: u64,
    /// With their uids. The response to a removal does not tell its revision.
    removed: Vec<(ObjectKey, String)>,
    /// A write may have happened, at a revision that is not known.
    is_in_doubt: bool,
    /// Counts the writes, so that none is forgotten that came while others were waited for.
    count: u64,
}

impl Unseen {
    /// `response` is None if none came.
    fn note(&mut self, verb: Verb, target: &wire::Target, response: Option<&CallResponse>) {
        self.count += 1;
        let response = response.filter(|response| response.code < 400 && verb != Verb::DeleteCollection);
        let Some(Ok(Response { kind, metadata, details })) = response.map(|one| serde_json::from_slice(&one.body))
        else {
            self.is_in_doubt = true;
            return;
        };
        let removed = match metadata.resource_version.parse::<u64>() {
            Err(_) if kind == "Status" && verb == Verb::Delete && !details.uid.is_empty() => Some(details.uid),
            Err(_) => {
                self.is_in_doubt = true;
                None
            }
            Ok(revision) => {
                self.revision = self.revision.max(revision);
                // A namespace has its finalizers in its spec.
                let is_held = metadata.finalizers.is_some_and(|finalizers| !finalizers.is_empty())
                    || metadata.deletion_grace_period_seconds.is_some_and(|seconds| seconds > 0)
                    || kind == "Namespace";
                ((verb == Verb::Delete || metadata.deletion_timestamp.is_some()) && !is_held).then_some(metadata.uid)
            }
        };
        self.removed.extend(removed.map(|uid| (ObjectKey::new(&target.namespace, &target.name), uid)));
        if self.removed.len() > MAX_REMOVED {
            (self.removed, self.is_in_doubt) = (Vec::new(), true);
        }
    }

    /// `seen` is an earlier state of `self`, all of which the cache shows now.
    fn forget(&mut self, seen: &Unseen) {
        let known = self.removed.iter().zip(&seen.removed).take_while(|(one, other)| one == other).count();
        self.removed.drain(..known);
        self.is_in_doubt &= self.count != seen.count;
    }
}

/// The writes of one client ([`Client::noting_writes`]), and the caches in which its owner expects them. Cheap to clone.
#[derive(Clone, Default)]
pub struct OwnWrites(Arc<Mutex<Vec<(Freshness, Unseen)>>>);

impl OwnWrites {
    /// From now on, writes to the kind of this cache are noted.
    pub fn follow(&self, cache: Freshness) {
        let mut followed = self.0.lock();
        if followed.iter().all(|(known, _)| !Arc::ptr_eq(&known.progress, &cache.progress)) {
            followed.push((cache, Unseen::default()));
        }
    }

    /// Returns when the caches show every write that had ended before the call, and every one whose response was lost.
    pub async fn visible(&self) -> Result<(), Error> {
        let is_behind = |cache: &Freshness, unseen: &Unseen| {
            unseen.is_in_doubt || !unseen.removed.is_empty() || *cache.progress.revision.borrow() < unseen.revision
        };
        let behind: Vec<_> = (self.0.lock().iter().enumerate())
            .filter(|(_, (cache, unseen))| is_behind(cache, unseen))
            .map(|(index, followed)| (index, followed.clone()))
            .collect();
        for (index, (cache, unseen)) in behind {
            cache.show(&unseen).await?;
            self.0.lock()[index].1.forget(&unseen);
        }
        Ok(())
    }
}

impl Client {
    /// A client whose writes are noted there, so that its owner can wait until caches show them.
    #[must_use]
    pub fn noting_writes(&self, writes: &OwnWrites) -> Client {
        let mut client = self.clone();
        client.writes = Some(Arc::new(writes.clone()));
        client
    }
}

impl WriteObserver for OwnWrites {
    fn note(&self, verb: Verb, target: &wire::Target, response: Option<&CallResponse>) {
        let was_rejected = response.is_some_and(|response| (400..500).contains(&response.code));
        if was_rejected {
            return;
        }
        for (_, unseen) in self.0.lock().iter_mut().filter(|(cache, _)| cache.covers(target)) {
            unseen.note(verb, target, response);
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::{Value, json};

    use super::super::cache::Change;
    use super::super::held::hold;
    use super::*;
    use crate::ClientOptions;

    fn target(resource: &str, name: &str) -> wire::Target {
        wire::Target { resource: resource.into(), name: name.into(), ..wire::Target::default() }
    }

    fn response(code: i32, body: Value) -> CallResponse {
        CallResponse { code, body: body.to_string().into(), warnings: Vec::new() }
    }

    #[tokio::test]
    async fn a_writer_waits_until_its_cache_shows_what_it_wrote() {
        // Nobody listens there.
        let options = ClientOptions { endpoints: vec!["http://127.0.0.1:1".into()], ..ClientOptions::default() };
        let (cache, client) = (Arc::new(Cache::new(Vec::new())), Client::new(options).expect("a client"));
        let (progress, writes) = (Arc::<Progress>::default(), OwnWrites::default());
        writes.follow(Freshness {
            cache: cache.clone(),
            progress: progress.clone(),
            client,
            target: target("configmaps", ""),
        });
        let is_visible = async || matches!(timeout(Duration::ZERO, writes.visible()).await, Ok(Ok(())));
        let created = json!({"metadata": {"name": "a", "uid": "1", "resourceVersion": "7"}});

        writes.note(Verb::Create, &target("secrets", ""), Some(&response(201, created.clone())));
        writes.note(Verb::Create, &target("configmaps", ""), Some(&response(409, json!({}))));
        assert!(is_visible().await, "another kind, and a write that was rejected");

        writes.note(Verb::Create, &target("configmaps", ""), Some(&response(201, created.clone())));
        progress.revision.send_replace(6);
        assert!(!is_visible().await);
        let object = hold(Arc::new(serde_json::from_value::<ConfigMap>(created).expect("a ConfigMap")));
        cache.apply(vec![Change::Applied(object.clone())]);
        progress.revision.send_replace(7);
        assert!(is_visible().await);

        let deleted = response(200, json!({"kind": "Status", "details": {"uid": "1"}}));
        writes.note(Verb::Delete, &target("configmaps", "a"), Some(&deleted));
        assert!(!is_visible().await);
        cache.apply(vec![Change::Deleted(object)]);
        assert!(is_visible().await);

        writes.note(Verb::Create, &target("configmaps", ""), None);
        assert!(writes.visible().await.is_err(), "after a lost response, only the server can tell");
    }
}
