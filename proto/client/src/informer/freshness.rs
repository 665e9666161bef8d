//! How far a cache has come, and waiting until it shows what a client has written.
//!
//! Whoever acts on a cache that lacks their own last write does the same again: it creates a second
//! pod, or deletes another one. [`OwnWrites`] notes what a client writes to the kinds that it
//! reads, and waits until the caches have seen it.

use std::sync::Arc;
use std::time::Duration;

use keelson_grpc::api::{self as wire, CallResponse, Verb};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::cache::Cache;
use crate::client::{Call, WriteObserver};
use crate::{Client, Error, ObjectKey};

/// After this long without progress the cache may simply have no events to receive, so the server
/// is asked for its revision.
const IDLE_TIMEOUT: Duration = Duration::from_millis(250);
/// How many deletions are tracked individually. Beyond that, the wait asks the server for its
/// current revision instead.
const MAX_REMOVED: usize = 1_024;

/// The revision that a reflector has reached, and a signal by which waiters ask it for a bookmark.
#[derive(Default)]
pub(super) struct Progress {
    /// The cache shows every change up to this revision.
    pub revision: watch::Sender<u64>,
    /// Makes the reflector ask for a bookmark.
    pub bookmark_wanted: Notify,
}

/// A handle for waiting until an informer's cache is up to date, whatever the type of its objects.
#[derive(Clone)]
pub struct Freshness {
    pub(super) cache: Arc<Cache>,
    pub(super) progress: Arc<Progress>,
    pub(super) client: Client,
    pub(super) target: wire::Target,
}

/// The fields of a response (an object, a list or a Status) that tell which revision or deletion to
/// wait for.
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
    #[keelson_process::boxed]
    pub async fn catch_up(&self) -> Result<(), Error> {
        let options = wire::Options {
            limit: 1,
            ..wire::Options::default()
        };
        let target = self.target.clone();
        let list = Call {
            verb: Verb::List,
            target,
            options,
            body: bytes::Bytes::new(),
            content_type: "",
        };
        let list: Response = crate::watch::object(&self.client.call(list).await?)?;
        let revision = list.metadata.resource_version.parse().unwrap_or_default();
        if *self.progress.revision.borrow() < revision {
            self.progress.bookmark_wanted.notify_one();
        }
        self.wait_for_revision(revision).await;
        Ok(())
    }

    /// Waits until the cache has reached `revision`, and asks for a bookmark whenever it is idle.
    async fn wait_for_revision(&self, revision: u64) {
        while !self.advances_until(|reached| reached >= revision).await {
            self.progress.bookmark_wanted.notify_one();
        }
    }

    /// Waits until `condition` is true of the cache's revision. Returns false if the cache is idle
    /// for [`IDLE_TIMEOUT`] first.
    async fn advances_until(&self, condition: impl Fn(u64) -> bool) -> bool {
        let mut reached = self.progress.revision.subscribe();
        loop {
            let now = *reached.borrow_and_update();
            if condition(now) {
                return true;
            }
            if timeout(IDLE_TIMEOUT, reached.changed()).await.is_err() {
                return false;
            }
        }
    }

    /// Waits until the cache reflects all of the given writes.
    async fn wait_for_writes(&self, unseen: &Unseen) -> Result<(), Error> {
        if unseen.is_in_doubt {
            return self.catch_up().await;
        }
        self.wait_for_revision(unseen.revision).await;
        for (key, uid) in &unseen.removed {
            let is_gone = |_| self.cache.get(key).is_none_or(|object| object.uid() != uid);
            // This needs its own timeout: a busy cache is never idle, and the object may not have
            // been removed after all.
            if timeout(IDLE_TIMEOUT * 4, self.advances_until(is_gone)).await != Ok(true) {
                return self.catch_up().await;
            }
        }
        Ok(())
    }

    /// Returns true if this cache watches the resource and namespace that were written.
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
    /// The keys and UIDs of deleted objects. The response to a delete does not tell its revision.
    removed: Vec<(ObjectKey, String)>,
    /// A write may have happened, at a revision that is not known.
    is_in_doubt: bool,
    /// Counts the writes, so that a write that happens during a wait is not forgotten.
    count: u64,
}

impl Unseen {
    /// Records a write's revision or deleted object from its response. If there is no usable
    /// response, the write is in doubt.
    fn note(&mut self, verb: Verb, target: &wire::Target, response: Option<&CallResponse>) {
        self.count += 1;
        let response =
            response.filter(|response| response.code < 400 && verb != Verb::DeleteCollection);
        let Some(Ok(Response {
            kind,
            metadata,
            details,
        })) = response.map(|one| serde_json::from_slice(&one.body))
        else {
            self.is_in_doubt = true;
            return;
        };
        let removed = match metadata.resource_version.parse::<u64>() {
            Err(_) if kind == "Status" && verb == Verb::Delete && !details.uid.is_empty() => {
                Some(details.uid)
            }
            Err(_) => {
                self.is_in_doubt = true;
                None
            }
            Ok(revision) => {
                self.revision = self.revision.max(revision);
                // A namespace has its finalizers in its spec.
                let is_still_present = metadata
                    .finalizers
                    .is_some_and(|finalizers| !finalizers.is_empty())
                    || metadata
                        .deletion_grace_period_seconds
                        .is_some_and(|seconds| seconds > 0)
                    || kind == "Namespace";
                ((verb == Verb::Delete || metadata.deletion_timestamp.is_some())
                    && !is_still_present)
                    .then_some(metadata.uid)
            }
        };
        self.removed
            .extend(removed.map(|uid| (ObjectKey::new(&target.namespace, &target.name), uid)));
        if self.removed.len() > MAX_REMOVED {
            (self.removed, self.is_in_doubt) = (Vec::new(), true);
        }
    }

    /// Forgets the writes in `seen`, an earlier copy of `self` that the cache now reflects.
    fn forget(&mut self, seen: &Unseen) {
        let known = self
            .removed
            .iter()
            .zip(&seen.removed)
            .take_while(|(one, other)| one == other)
            .count();
        self.removed.drain(..known);
        self.is_in_doubt &= self.count != seen.count;
    }
}

/// Tracks a client's writes ([`Client::noting_writes`]), so that a controller can wait until its
/// caches reflect them. Cheap to clone.
#[derive(Clone, Default)]
pub struct OwnWrites(Arc<Mutex<Vec<(Freshness, Unseen)>>>);

impl OwnWrites {
    /// Starts tracking writes to the resource that `cache` watches.
    pub fn follow(&self, cache: Freshness) {
        let mut followed = self.0.lock();
        if followed
            .iter()
            .all(|(known, _)| !Arc::ptr_eq(&known.progress, &cache.progress))
        {
            followed.push((cache, Unseen::default()));
        }
    }

    /// Returns when the caches show every write that had ended before the call, and every one whose
    /// response was lost.
    #[keelson_process::boxed]
    pub async fn visible(&self) -> Result<(), Error> {
        let is_behind = |cache: &Freshness, unseen: &Unseen| {
            unseen.is_in_doubt
                || !unseen.removed.is_empty()
                || *cache.progress.revision.borrow() < unseen.revision
        };
        let behind: Vec<_> = (self.0.lock().iter().enumerate())
            .filter(|(_, (cache, unseen))| is_behind(cache, unseen))
            .map(|(index, followed)| (index, followed.clone()))
            .collect();
        for (index, (cache, unseen)) in behind {
            cache.wait_for_writes(&unseen).await?;
            self.0.lock()[index].1.forget(&unseen);
        }
        Ok(())
    }
}

impl Client {
    /// Returns a client that records its writes in `writes`, so that the caller can wait until the
    /// caches reflect them.
    #[must_use]
    pub fn noting_writes(&self, writes: &OwnWrites) -> Client {
        let mut client = self.clone();
        client.writes = Some(Arc::new(writes.clone()));
        client
    }
}

impl WriteObserver for OwnWrites {
    /// Records a write for every cache that covers its target, unless the server rejected it with a
    /// 4xx status.
    fn note(&self, verb: Verb, target: &wire::Target, response: Option<&CallResponse>) {
        let was_rejected = response.is_some_and(|response| (400..500).contains(&response.code));
        if was_rejected {
            return;
        }
        for (_, unseen) in self
            .0
            .lock()
            .iter_mut()
            .filter(|(cache, _)| cache.covers(target))
        {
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
        wire::Target {
            resource: resource.into(),
            name: name.into(),
            ..wire::Target::default()
        }
    }

    fn response(code: i32, body: Value) -> CallResponse {
        CallResponse {
            code,
            body: body.to_string().into(),
            warnings: Vec::new(),
        }
    }

    #[tokio::test]
    async fn a_writer_waits_until_its_cache_shows_what_it_wrote() {
        // Nobody listens there.
        let options = ClientOptions {
            endpoints: vec!["http://127.0.0.1:1".into()],
            ..ClientOptions::default()
        };
        let (cache, client) = (
            Arc::new(Cache::new(Vec::new())),
            Client::new(options).expect("a client"),
        );
        let (progress, writes) = (Arc::<Progress>::default(), OwnWrites::default());
        writes.follow(Freshness {
            cache: cache.clone(),
            progress: progress.clone(),
            client,
            target: target("configmaps", ""),
        });
        let is_visible =
            async || matches!(timeout(Duration::ZERO, writes.visible()).await, Ok(Ok(())));
        let created = json!({"metadata": {"name": "a", "uid": "1", "resourceVersion": "7"}});

        writes.note(
            Verb::Create,
            &target("secrets", ""),
            Some(&response(201, created.clone())),
        );
        writes.note(
            Verb::Create,
            &target("configmaps", ""),
            Some(&response(409, json!({}))),
        );
        assert!(
            is_visible().await,
            "another kind, and a write that was rejected"
        );

        writes.note(
            Verb::Create,
            &target("configmaps", ""),
            Some(&response(201, created.clone())),
        );
        progress.revision.send_replace(6);
        assert!(!is_visible().await);
        let object = hold(
            serde_json::from_value::<ConfigMap>(created).expect("a ConfigMap"),
            0,
        );
        cache.apply(vec![Change::Applied(object.clone())]);
        progress.revision.send_replace(7);
        assert!(is_visible().await);

        let deleted = response(200, json!({"kind": "Status", "details": {"uid": "1"}}));
        writes.note(Verb::Delete, &target("configmaps", "a"), Some(&deleted));
        assert!(!is_visible().await);
        cache.apply(vec![Change::Deleted(object)]);
        assert!(is_visible().await);

        writes.note(Verb::Create, &target("configmaps", ""), None);
        assert!(
            writes.visible().await.is_err(),
            "after a lost response, only the server can tell"
        );
    }
}
