//! Erasing values from the history. The request is a key of the store, so it reaches servers that
//! are away, too. Who changed what, and when, stays; so does an object's present value, which the
//! store has anyway. The [`copies`] of an object are forgotten with it.

use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::Cluster;
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_storage::{Outcome, Store, Write};
use keelson_objects::status::StatusError;
use keelson_process::BoxError;
use serde::{Deserialize, Serialize};

use super::files::{self, When};
use super::names::{Name, is_within};
use super::{History, copies};

pub(super) const KEY: &str = "/registry/forgotten";
/// No built-in role has it but cluster-admin: it erases evidence, and rewrites files.
const VERB: &str = "forget";
const MAX_REQUESTS: usize = 200;
const ATTEMPTS: usize = 10;

#[derive(Serialize, Deserialize)]
struct Request {
    /// A key, or a prefix that ends in a slash.
    key: String,
    /// What was replaced or deleted up to this revision is erased.
    revision: i64,
    time: i64,
}

#[derive(Serialize)]
pub struct Forgotten {
    revision: i64,
}

/// With the revision of the key.
async fn requests(store: &Store) -> Result<(Vec<Request>, i64), apiserver_storage::Error> {
    let (stored, _) = store.get(KEY).await?;
    Ok(stored.map_or_else(Default::default, |it| {
        (
            serde_json::from_slice(&it.value).unwrap_or_default(),
            it.revision,
        )
    }))
}

/// `POST history/forget`. Returns when this server's files no longer have the values.
#[keelson_process::boxed]
pub async fn request(
    history: &History,
    caller: &Caller,
    parameters: &Parameters,
) -> Result<Forgotten, StatusError> {
    let name = Name::from(parameters);
    caller
        .require(RequestInfo {
            verb: VERB,
            ..RequestInfo::get(&name.group, &name.resource, &name.namespace, &name.name)
        })
        .await?;
    let (key, store) = (history.names.key(&name)?, caller.cluster.store());
    for _ in 0..ATTEMPTS {
        let (mut all, expected) = requests(store).await?;
        let (revision, time) = (store.read_index().await?, files::now());
        // A request is dropped after twice the history's maximum age: by then no server has a file
        // that could hold the values.
        all.retain(|old| {
            time - old.time < 2 * history.archive.bounds.age && !is_within(old.key.as_bytes(), &key)
        });
        if all.len() >= MAX_REQUESTS {
            return Err(StatusError::bad_request(
                "too many objects were forgotten one by one: forget all of a kind at once",
            ));
        }
        all.push(Request {
            key: key.clone(),
            revision,
            time,
        });
        let value = Some(
            serde_json::to_vec(&all)
                .map_err(StatusError::internal)?
                .into(),
        );
        let write = Write {
            key: KEY.to_owned(),
            expected,
            value,
            guard: None,
            extra_operations: Vec::new(),
            lease: 0,
        };
        if let Outcome::Committed {
            revision: written, ..
        } = store.commit(&write).await?
        {
            tracing::info!(
                key,
                user = caller.user.name,
                "forgetting earlier values in the history"
            );
            let late = |why| {
                StatusError::service_unavailable(format!(
                    "the request is stored, and not done yet: {why}"
                ))
            };
            return history
                .reached(written)
                .await
                .map(|()| Forgotten { revision })
                .map_err(late);
        }
    }
    Err(StatusError::too_many_requests(
        "other requests to forget came between",
        1,
    ))
}

/// Erases what the store's requests name. A request that the recorder has not reached yet is left
/// for then.
pub(super) async fn apply(history: &Arc<History>, cluster: &Cluster) -> Result<(), BoxError> {
    let (mut requests, _) = requests(cluster.store()).await?;
    let recorded = history
        .archive
        .position()
        .map_or(0, |position| position.through);
    requests.retain(|request| request.revision <= recorded);
    if requests.is_empty() {
        return Ok(());
    }
    let shared = history.clone();
    let erased = history.write(move |archive| {
        let view = archive.view(None);
        let mut rules = Vec::new();
        for Request { key, revision, .. } in requests {
            let then = view.moment(When::Revision(revision))?.ok();
            let copies = copies::of(&view, &shared.names, &key)?;
            let may_stay = |own: &[u8]| is_within(own, &key) || copies.owned.contains(own);
            let present = then
                .map(|moment| moment.state(may_stay))
                .transpose()?
                .unwrap_or_default();
            rules.push((key, copies, revision, present));
        }
        archive.erase(|snapshot, record| {
            rules.iter().any(|(key, copies, revision, present)| {
                let is_present = || {
                    present
                        .get(&record.key)
                        .is_some_and(|it| it.record.revision == record.revision)
                };
                let is_named = || {
                    let own = &record.key;
                    is_within(own, key)
                        || copies.owned.contains(own)
                        || copies.of_secrets.contains(own)
                };
                // A later snapshot has only what was present.
                snapshot < *revision && record.revision <= *revision && is_named() && !is_present()
            })
        })
    });
    Ok(erased.await?)
}
