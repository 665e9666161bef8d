//! `GET history`: the changes of one object, or the recent changes of all that the caller may list.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_storage::Store;
use apiserver_storage::author::Author;
use keelson_objects::status::StatusError;
use prost::Message;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::diff::{self, Field};
use super::files::{Action, Filter, Readable, Step, View, time_text};
use super::names::Name;
use super::past::{self, Coverage};
use super::rights::Reads;
use super::shared::QUERIES;
use super::{History, rights, stored};

const DEFAULT_LIMIT: usize = 200;
const MAX_CHANGES: usize = 10_000;
/// How many bytes of objects are read at once.
const BATCH_BYTES: usize = 4 << 20;
/// The size limit for the changes in one response.
const RESPONSE_BYTES: usize = 16 << 20;

#[derive(Serialize)]
pub struct Changes {
    #[serde(flatten)]
    coverage: Coverage,
    /// Namespaces that took so much space that their history begins later, and when. None: they are
    /// not being recorded.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    shortened: BTreeMap<String, Option<String>>,
    /// The oldest first.
    changes: Vec<Change>,
    /// There are earlier ones.
    truncated: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Change {
    revision: i64,
    time: String,
    /// created, updated, deleting (it has begun to terminate), deleted; or where the history begins
    /// or resumes: existed, absent.
    action: &'static str,
    #[serde(flatten)]
    name: Name,
    kind: String,
    user: String,
    client: String,
    manager: String,
    verb: String,
    subresource: String,
    trace: String,
    fields: Vec<Field>,
    /// The fields are unknown, because values were forgotten, their key is lost, or they are from
    /// before the caller's right.
    forgotten: bool,
}

#[derive(Clone)]
struct Query {
    name: Name,
    since: i64,
    /// It applies to the changes of many objects.
    until: i64,
    limit: usize,
    /// Also what components wrote, and status.
    is_all: bool,
    shows_secrets: bool,
}

impl Query {
    fn reads(&self) -> Reads {
        if self.shows_secrets {
            Reads::Values
        } else {
            Reads::FieldNames
        }
    }
}

#[keelson_process::boxed]
pub async fn list(
    history: &Arc<History>,
    caller: &Caller,
    parameters: &Parameters,
) -> Result<Changes, StatusError> {
    let name = Name::from(parameters);
    let limit = match parameters.get("limit") {
        "" => DEFAULT_LIMIT,
        text => text
            .parse()
            .ok()
            .filter(|limit| (1..=MAX_CHANGES).contains(limit))
            .ok_or_else(|| {
                StatusError::bad_request(format!(
                    "the limit must be a number from 1 to {MAX_CHANGES}"
                ))
            })?,
    };
    let since = Some(parameters.get("since"))
        .filter(|text| !text.is_empty())
        .map_or(Ok(0), past::time)?;
    let until = Some(parameters.get("until"))
        .filter(|text| !text.is_empty())
        .map_or(Ok(i64::MAX), past::time)?;
    let is_all = parameters.get("all") == "true" || !name.name.is_empty();
    let query = Query {
        name,
        since,
        until,
        limit,
        is_all,
        shows_secrets: parameters.get("secrets") == "true",
    };
    let _turn = QUERIES.take(&caller.user).await;
    let whole = history.view(&caller.cluster).await?;
    let view = Arc::new(whole.of_namespace(&query.name.namespace));
    let store = caller.cluster.store().clone();
    let mut page = Page {
        history,
        view: &view,
        query: &query,
        store,
        changes: Vec::new(),
        bytes: 0,
        is_full: false,
    };
    if query.name.name.is_empty() {
        page.of_all(caller).await?;
    } else {
        page.of_object(caller).await?;
    }
    page.changes.reverse();
    let shortened = shortened(caller, &whole, &query).await;
    Ok(Changes {
        coverage: Coverage::of(history, &view, since),
        shortened,
        truncated: page.is_full,
        changes: page.changes,
    })
}

/// As far as it concerns the query, and the caller may know of them.
async fn shortened(
    caller: &Caller,
    view: &View,
    query: &Query,
) -> BTreeMap<String, Option<String>> {
    let (asked, mut shortened) = (&query.name.namespace, BTreeMap::new());
    for namespace in view
        .shortened()
        .into_iter()
        .filter(|namespace| asked.is_empty() || asked == namespace)
    {
        let begins = view
            .of_namespace(namespace)
            .spans
            .first()
            .map(|span| span.since);
        if begins.is_none_or(|begins| begins > query.since)
            && caller.may_read("", "namespaces", "", namespace).await
        {
            shortened.insert(namespace.to_owned(), begins.map(time_text));
        }
    }
    shortened
}

/// A response that is being filled, from the newest change backwards.
struct Page<'a> {
    history: &'a Arc<History>,
    view: &'a Arc<View>,
    query: &'a Query,
    store: Store,
    changes: Vec<Change>,
    bytes: usize,
    /// A further change did not fit.
    is_full: bool,
}

impl Page<'_> {
    async fn of_object(&mut self, caller: &Caller) -> Result<(), StatusError> {
        let Query {
            name, since, limit, ..
        } = self.query;
        let scope = rights::Scope::of(caller, "get", name).await?;
        let window = scope
            .window(
                self.history,
                self.view,
                caller,
                ("get", name),
                self.query.reads(),
            )
            .await?;
        let (key, limit) = (self.history.names.key(name)?, *limit);
        let records = self
            .history
            .read(self.view, move |_, view| {
                view.of_key(key.as_bytes(), limit + 2)
            })
            .await?;
        let records = window.admit_all(records);
        let steps = records
            .iter()
            .enumerate()
            .filter(|(_, found)| found.record.time >= *since)
            .map(|(index, found)| Step {
                before: records
                    .get(index + 1)
                    .filter(|before| !before.is_deleted())
                    .cloned(),
                after: found.clone(),
            });
        self.add(steps.collect()).await
    }

    async fn of_all(&mut self, caller: &Caller) -> Result<(), StatusError> {
        let mut listable =
            rights::Listable::of(self.history, self.view, caller, self.query.reads());
        let Query { since, until, .. } = *self.query;
        for span in self
            .view
            .spans
            .iter()
            .rev()
            .copied()
            .filter(|span| span.since <= until)
            .take_while(|span| span.until >= since)
        {
            let query = self.query.clone();
            let scan = self.history.read(self.view, move |history, view| {
                let Name {
                    group,
                    resource,
                    namespace,
                    ..
                } = &query.name;
                let is_key = |[own_group, own_resource, own_namespace, name]: [&str; 4]| {
                    let is_event = own_group.is_empty() && own_resource == "events";
                    let is_noise = is_event
                        || (own_group == "coordination.k8s.io" && own_resource == "leases");
                    let own_namespace = if own_group.is_empty() && own_resource == "namespaces" {
                        name
                    } else {
                        own_namespace
                    };
                    let is_named = own_group == group && own_resource == resource;
                    (namespace.is_empty() || own_namespace == namespace)
                        && if resource.is_empty() {
                            query.is_all || !is_noise
                        } else {
                            is_named
                        }
                };
                let filter = Filter {
                    times: since..=until,
                    is_deliberate_only: !query.is_all,
                };
                view.steps(&span, &filter, |record| {
                    history.names.split(&record.key).is_some_and(is_key)
                })
            });
            let mut allowed = Vec::new();
            for (index, step) in scan.await?.into_iter().rev().enumerate() {
                let name = self
                    .history
                    .names
                    .of(&step.after.record.key)
                    .unwrap_or_default();
                allowed.extend(
                    listable
                        .window(&name)
                        .await?
                        .and_then(|window| window.admit_step(step)),
                );
                if allowed.len() > self.query.limit {
                    self.add(std::mem::take(&mut allowed)).await?;
                }
                if self.is_full {
                    return Ok(());
                }
                // This is a worker of the listener, which serves other requests, too.
                if index % 256 == 255 {
                    tokio::task::yield_now().await;
                }
            }
            self.add(allowed).await?;
            if self.is_full {
                break;
            }
        }
        Ok(())
    }

    /// `steps` are the newest first.
    async fn add(&mut self, steps: Vec<Step<Readable>>) -> Result<(), StatusError> {
        let mut steps = steps.into_iter().peekable();
        while steps.peek().is_some() && !self.is_full {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(step) = steps.next_if(|_| bytes < BATCH_BYTES) {
                bytes += step
                    .before
                    .iter()
                    .chain([&step.after])
                    .map(|it| it.record.length as usize)
                    .sum::<usize>();
                batch.push(step);
            }
            let (query, store, room) = (
                self.query.clone(),
                self.store.clone(),
                RESPONSE_BYTES - self.bytes,
            );
            let described = self.history.read(self.view, move |history, view| {
                describe(history, view, &batch, &query, &store, room)
            });
            for (change, bytes) in described.await? {
                self.is_full |=
                    self.changes.len() == self.query.limit || self.bytes + bytes > RESPONSE_BYTES;
                if !self.is_full {
                    self.changes.push(change);
                    self.bytes += bytes;
                }
            }
        }
        Ok(())
    }
}

/// What a change tells of an object beside its fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outline {
    kind: String,
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    deletion_timestamp: Option<IgnoredAny>,
}

impl Outline {
    fn of(object: Option<&RawValue>) -> Outline {
        object
            .and_then(|object| serde_json::from_str(object.get()).ok())
            .unwrap_or_default()
    }
}

/// Each with about its size. It stops at the first that does not fit into `room`.
fn describe(
    history: &History,
    view: &View,
    steps: &[Step<Readable>],
    query: &Query,
    store: &Store,
    mut room: usize,
) -> io::Result<Vec<(Change, usize)>> {
    let records: Vec<&Readable> = steps
        .iter()
        .flat_map(|step| step.before.iter().chain([&step.after]))
        .collect();
    let mut objects: Vec<Option<Box<RawValue>>> = vec![None; records.len()];
    view.each_value(&records, |index, value| {
        objects[index] = stored::json(value);
        Ok(())
    })?;
    let (mut objects, mut changes) = (objects.into_iter(), Vec::new());
    for Step { before, after } in steps {
        let (old, new) = (
            before.as_ref().and_then(|_| objects.next()).flatten(),
            objects.next().flatten(),
        );
        let (record, name) = (
            &after.record,
            history.names.of(&after.record.key).unwrap_or_default(),
        );
        let forgotten = !after.is_deleted() && (new.is_none() || old.is_none() != before.is_none());
        let is_known = !forgotten && !after.is_deleted();
        let mut fields = if is_known {
            diff::fields(old.as_deref(), new.as_deref())
        } else {
            Vec::new()
        };
        if !query.is_all {
            fields.retain(|field| !field.path.starts_with("status.") && field.path != "status");
            if is_known && fields.is_empty() && record.action() == Action::Updated {
                continue;
            }
        }
        if !query.shows_secrets && (name.is("", "secrets") || store.encrypts(&record.key)) {
            fields.iter_mut().for_each(Field::hide);
        }
        let Outline { kind, metadata } = Outline::of(new.as_deref().or(old.as_deref()));
        let begins_to_terminate = || {
            metadata.deletion_timestamp.is_some()
                && Outline::of(old.as_deref())
                    .metadata
                    .deletion_timestamp
                    .is_none()
        };
        let action = match record.action() {
            Action::Existed => "existed",
            Action::Created => "created",
            Action::Updated if is_known && begins_to_terminate() => "deleting",
            Action::Updated => "updated",
            Action::Deleted if after.is_from_snapshot() => "absent",
            Action::Deleted => "deleted",
        };
        let Author {
            user,
            client,
            manager,
            verb,
            subresource,
            trace,
        } = Author::decode(&record.author[..]).unwrap_or_default();
        let bytes = size_of::<Change>()
            + record.key.len()
            + record.author.len()
            + fields.iter().map(Field::bytes).sum::<usize>();
        let change = Change {
            revision: record.revision,
            time: time_text(record.time),
            action,
            name,
            kind,
            user,
            client,
            manager,
            verb,
            subresource,
            trace: hex::encode(trace),
            fields,
            forgotten,
        };
        changes.push((change, bytes));
        let Some(left) = room.checked_sub(bytes) else {
            break;
        };
        room = left;
    }
    Ok(changes)
}
