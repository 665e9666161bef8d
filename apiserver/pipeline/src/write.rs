//! The store transaction of a write, and the newest state of what is to be written.

use std::sync::Arc;

use apiserver_cache::{Entry, converted, node_view};
use apiserver_cluster::request::Request;
use apiserver_registry::user::User;
use apiserver_registry::{Kind, Verb};
use apiserver_storage::author::Author;
use apiserver_storage::{ExtraOperation, Outcome, Stored, Write};
use bytes::Bytes;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::essential::is_essential;
use super::guard::LEASES;
use super::lease_writes::Version;
use super::{Pipeline, author, capacity, trace};

/// How often the Lease of a guard may turn out to be renewed meanwhile.
const GUARD_ATTEMPTS: usize = 5;

/// An object as it was read, for a write that depends on it. It is the only way in which a write
/// gets at the stored object, and holds only what the writer may see.
pub(super) struct Current {
    /// With its resourceVersion.
    pub value: Value,
    pub revision: i64,
    pub json: Bytes,
    trace: Option<String>,
    /// The writer sees only a part of the object, and so cannot change it.
    is_partial: bool,
    /// Read from the store just now; the cache's may be some milliseconds old.
    pub exact: bool,
    /// Stored in a version or under an encryption key that is not used for writes any more: an
    /// update rewrites it even unchanged.
    pub is_outdated: bool,
}

/// What became of a write.
pub(super) enum Written {
    /// The stored object with its resourceVersion (of a delete: nothing).
    Done { json: Bytes },
    /// Somebody else was faster; this is what is there now.
    Changed(Option<Current>),
    /// A key of an extra operation was not as expected.
    ExtraOperation,
}

/// How the store treats a write.
#[derive(Clone, Copy)]
enum Class {
    Ordinary,
    /// A power cut may undo it.
    Renewal,
    /// It is taken when the store is full.
    Essential,
}

impl Pipeline {
    /// The object to base a write on: the cached one, or the store's when the cache has none.
    pub(super) async fn current(
        &self,
        user: &User,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Current>, StatusError> {
        if let Some(entry) = self.cache.get(kind, namespace, name) {
            let current = Current::cached(user, kind, entry).await?;
            // A pod may have been bound to the node a moment ago.
            if !current.is_partial {
                return Ok(Some(current));
            }
        }
        self.exact(user, kind, namespace, name).await
    }

    /// The object as the store has it now.
    pub(super) async fn exact(
        &self,
        user: &User,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Current>, StatusError> {
        let (stored, _, is_stale) = self
            .store
            .get_with_staleness(&kind.storage_key(namespace, name))
            .await?;
        let current = Current::stored(user, kind, namespace, name, stored).await?;
        Ok(current.map(|current| Current {
            is_outdated: current.is_outdated || is_stale,
            ..current
        }))
    }

    /// Writes `value` (None deletes) if the object is still as it was `before` (None: absent).
    pub(super) async fn commit(
        &self,
        request: &Request,
        kind: &Arc<Kind>,
        (namespace, name): (&str, &str),
        before: Option<&Current>,
        value: Option<&Value>,
        extra_operations: Vec<ExtraOperation>,
    ) -> Result<Written, StatusError> {
        before.map_or(Ok(()), |before| before.require_whole(request))?;
        let expected = before.map_or(0, |before| before.revision);
        let (old, old_trace) = (
            before.map(|before| &before.value),
            before.and_then(|before| before.trace.as_deref()),
        );
        let trace = value
            .filter(|_| kind.traced)
            .and_then(|value| trace::traceparent_to_store(request, value, old, old_trace));
        let (shown, stored) = match value {
            Some(value) => Some(converted::written(kind, value, trace.as_deref()).await?).unzip(),
            None => (None, None),
        };
        let key = kind.storage_key(namespace, name);
        let lease = match kind.time_to_live {
            Some(time) if value.is_some() => self.store.lease(time).await?,
            _ => 0,
        };
        let guard = self.guard_condition(request.guard.as_ref(), false).await?;
        let texts = shown.as_ref().zip(stored.as_ref());
        let relative_key = || kind.relative_key(namespace, name);
        let handover = value
            .zip(texts)
            .map(|(value, texts)| self.cache.hand_over(kind, relative_key(), value, texts));
        let mut write = Write {
            key,
            expected,
            value: stored,
            guard,
            extra_operations,
            lease,
        };
        let author = self
            .cache
            .tap()
            .is_open()
            .then(|| author::of(request, kind, old, value))
            .flatten();
        let is_renewal = author.is_none()
            && old.zip(value).is_some_and(|(old, new)| {
                super::heartbeat::is_renewal(request, kind, &write.key, old, new)
            });
        let class = match is_renewal {
            true => Class::Renewal,
            false if is_essential(&request.user.name, &write.key, old, value) => Class::Essential,
            false => Class::Ordinary,
        };
        if let (Class::Ordinary, Some(stored)) = (class, &write.value) {
            let lengths = capacity::Lengths {
                before: before.map(|before| before.json.len()),
                after: stored.len(),
            };
            capacity::check(self.cache.memory().usage(), request, name, lengths)?;
        }
        let own_write = self.cache.own_write();
        for _ in 0..GUARD_ATTEMPTS {
            match self
                .transact(request, &write, author.as_ref(), class)
                .await?
            {
                Outcome::Committed {
                    revision,
                    is_certain,
                } => {
                    handover
                        .into_iter()
                        .for_each(apiserver_cache::Handover::committed);
                    if is_certain && write.extra_operations.is_empty() {
                        own_write.committed(kind, namespace, name, write.value.as_ref(), revision);
                    }
                    let json = match &shown {
                        Some(shown) => {
                            apiserver_cache::with_version(shown, revision).ok_or_else(|| {
                                StatusError::internal("a written object has no metadata")
                            })?
                        }
                        None => Bytes::new(),
                    };
                    let hides_trace = kind.traced && !request.options.with_trace;
                    return Ok(Written::Done {
                        json: if hides_trace {
                            apiserver_cache::without_trace(json)
                        } else {
                            json
                        },
                    });
                }
                Outcome::Refused {
                    current,
                    guard_failed,
                    companion_failed,
                } => {
                    let present = current.as_ref().map_or(0, |stored| stored.revision);
                    if present != expected {
                        let current =
                            Current::stored(&request.user, kind, namespace, name, current).await?;
                        return Ok(Written::Changed(current));
                    }
                    if guard_failed {
                        write.guard = self.guard_condition(request.guard.as_ref(), true).await?;
                    } else if companion_failed {
                        return Ok(Written::ExtraOperation);
                    }
                    // Nothing differs any more: what stood in the way is gone again, so try again.
                }
            }
        }
        Err(StatusError::server_timeout(
            &kind.as_group_resource(),
            request.verb.name(),
            1,
        ))
    }

    async fn transact(
        &self,
        request: &Request,
        write: &Write,
        author: Option<&Author>,
        class: Class,
    ) -> Result<Outcome, StatusError> {
        let lease_write = (request.kind.as_group_resource() == LEASES)
            .then(|| self.lease_writes.begin(&write.key))
            .flatten();
        let committed = async {
            let outcome = match class {
                Class::Renewal => self.store.commit_renewal(write).await,
                Class::Essential => self.store.commit_essential(write, author).await,
                Class::Ordinary => self.store.commit_by(write, author).await,
            };
            if let Some(lease_write) = lease_write
                && let Some(json) = write.value.clone()
                && let Ok(Outcome::Committed {
                    revision,
                    is_certain: true,
                }) = outcome
            {
                lease_write.committed(Version { revision, json });
            }
            outcome
        };
        if matches!(class, Class::Renewal)
            || !request.kind.traced
            || tracing::Span::current().is_none()
        {
            return Ok(committed.await?);
        }
        let span = tracing::info_span!(target: keelson_process::telemetry::TRACE, "store transaction", key = %write.key);
        Ok(tracing::Instrument::instrument(committed, span).await?)
    }
}

impl Current {
    /// # Errors
    /// 403 in the words of NodeRestriction, whether or not that plugin is enabled.
    pub(super) fn require_whole(&self, request: &Request) -> Result<(), StatusError> {
        let Some(node) = request.user.node().filter(|_| self.is_partial) else {
            return Ok(());
        };
        let allowed = match request.verb {
            _ if request.kind.resource == "events" => "change events that it has reported itself",
            Verb::Delete | Verb::DeleteCollection => "delete pods with spec.nodeName set to itself",
            _ if request.subresource == "status" => {
                "update pod status for pods with spec.nodeName set to itself"
            }
            _ => "change pods with spec.nodeName set to itself",
        };
        let why = format!("node {node:?} can only {allowed}");
        Err(StatusError::forbidden(
            &request.kind.as_group_resource(),
            &request.name,
            why,
        ))
    }

    /// The object after a write of this request. `json` is what that has returned.
    pub(super) fn replaced_by(self, json: Bytes) -> Result<Current, StatusError> {
        let value: Value = serde_json::from_slice(&json).map_err(StatusError::internal)?;
        let revision = meta::resource_version(&value)
            .parse()
            .map_err(StatusError::internal)?;
        Ok(Current {
            value,
            revision,
            json,
            exact: true,
            is_outdated: false,
            ..self
        })
    }

    async fn cached(user: &User, kind: &Kind, entry: Arc<Entry>) -> Result<Current, StatusError> {
        let part = node_view::for_write(user, kind, &entry)?;
        let is_partial = part.is_some();
        let entry = converted::one(kind, part.unwrap_or(entry)).await?;
        Ok(Current {
            is_partial,
            value: entry.value()?,
            revision: entry.revision(),
            json: entry.to_json(),
            trace: entry.traceparent().map(str::to_owned),
            exact: false,
            is_outdated: false,
        })
    }

    async fn stored(
        user: &User,
        kind: &Kind,
        namespace: &str,
        name: &str,
        stored: Option<Stored>,
    ) -> Result<Option<Current>, StatusError> {
        let Some(stored) = stored else {
            return Ok(None);
        };
        let key = kind.relative_key(namespace, name);
        let entry = apiserver_cache::decode(kind, &key, &stored.value, stored.revision).map_err(
            |error| StatusError::internal(format!("stored object {key} cannot be read: {error}")),
        )?;
        let is_outdated = kind
            .form
            .as_ref()
            .is_some_and(|form| form.is_outdated(&stored.value));
        Ok(Some(Current {
            exact: true,
            is_outdated,
            ..Current::cached(user, kind, Arc::new(entry)).await?
        }))
    }
}
