//! What `keelson undelete` and `keelson revert` write back. The server only reads here: the writes
//! are the caller's own.

use std::io;
use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::DEFINITIONS;
use apiserver_cluster::caller::{Caller, Parameters};
use bytes::Bytes;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::dependents::{self, Ownership};
use super::files::{self, Moment, Readable, View, When, time_text};
use super::names::Name;
use super::rights::Reads;
use super::shared::QUERIES;
use super::{History, past, rights, stored};

/// The revisions of an object that are searched, from its newest.
const DEPTH: usize = 10_000;
/// The most that one deletion brings back. The server sends it in batches, and the client holds all
/// of it.
const MAX_RESPONSE_BYTES: usize = 128 << 20;
/// The size of the objects that are read and sent at once.
const BATCH_BYTES: usize = 4 << 20;

/// An object's last deletion, as far as it fits into memory. The response also has the lists of
/// [`Taken`].
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Deleted {
    /// When it was gone.
    time: String,
    /// The last one of the cluster that had it.
    revision: i64,
    /// As it was before its deletion began.
    object: Value,
    /// There may have been more, which the caller may not list, or in a namespace whose history was
    /// shortened.
    is_partial: bool,
}

/// The objects that went with a deleted one. Their values are read while the response is sent.
#[derive(Default)]
struct Taken {
    /// What was in a Namespace, or of a CustomResourceDefinition, at that time.
    contents: Vec<(Name, Readable)>,
    /// What the garbage collector took along with these, as it was at that time.
    dependents: Vec<(Name, Readable)>,
}

/// An item of the response's lists.
#[derive(Serialize)]
struct Content<'a> {
    #[serde(flatten)]
    name: &'a Name,
    /// None: its value was forgotten. Parsed objects are many times their size.
    object: Option<Box<RawValue>>,
}

/// The records of the object that the caller may see, the newest first.
async fn records(
    history: &Arc<History>,
    caller: &Caller,
    name: &Name,
) -> Result<(Arc<View>, Vec<Readable>), StatusError> {
    let (scope, key) = (
        rights::Scope::of(caller, "get", name).await?,
        history.names.key(name)?,
    );
    let view = Arc::new(
        history
            .view(&caller.cluster)
            .await?
            .of_namespace(&name.namespace),
    );
    let window = scope
        .window(history, &view, caller, ("get", name), Reads::Values)
        .await?;
    let records = history
        .read(&view, move |_, view| view.of_key(key.as_bytes(), DEPTH))
        .await?;
    Ok((view, window.admit_all(records)))
}

fn object(view: &View, found: &Readable) -> io::Result<Option<Value>> {
    let mut object = None;
    view.each_value(&[found], |_, value| {
        object = stored::parse(value);
        Ok(())
    })?;
    Ok(object)
}

fn forgotten(name: &Name) -> StatusError {
    StatusError::gone(format!(
        "the value of {} {:?} {}",
        name.resource,
        name.name,
        past::why_unknown(name)
    ))
}

/// `GET history/object`: the object as of one of its revisions.
#[keelson_process::boxed]
pub async fn revision(
    history: &Arc<History>,
    caller: &Caller,
    parameters: &Parameters,
) -> Result<Value, StatusError> {
    let name = Name::from(parameters);
    let revision: i64 = parameters
        .get("revision")
        .parse()
        .map_err(|_| StatusError::bad_request("name a revision"))?;
    let _turn = QUERIES.take(&caller.user).await;
    let (view, records) = records(history, caller, &name).await?;
    let found = records
        .into_iter()
        .find(|found| found.record.revision == revision && !found.is_deleted());
    let found = found.ok_or_else(|| {
        StatusError::gone(format!(
            "the history has no value of {} {:?} with revision {revision}",
            name.resource, name.name
        ))
    })?;
    history
        .read(&view, move |_, view| object(view, &found))
        .await?
        .ok_or_else(|| forgotten(&name))
}

/// `GET history/deleted`: the object's last deletion, as the chunks of a JSON object.
#[keelson_process::boxed]
pub async fn last(
    history: &Arc<History>,
    caller: &Caller,
    parameters: &Parameters,
) -> Result<BoxStream<'static, Result<Bytes, StatusError>>, StatusError> {
    let name = Name::from(parameters);
    // The turn ends before the response is sent, so that a slow client holds up nobody.
    let _turn = QUERIES.take(&caller.user).await;
    let (view, records) = records(history, caller, &name).await?;
    let (
        deleted,
        Taken {
            contents,
            dependents,
        },
    ) = search(history, caller, &view, name, records).await?;
    let bytes: usize = contents
        .iter()
        .chain(&dependents)
        .map(|(_, found)| found.record.length as usize)
        .sum();
    if bytes > MAX_RESPONSE_BYTES {
        let mebibytes = MAX_RESPONSE_BYTES >> 20;
        let message =
            format!("its objects are larger than {mebibytes} MiB: get them with `keelson at`");
        return Err(StatusError::request_entity_too_large(message));
    }
    let mut opening = serde_json::to_vec(&deleted).map_err(StatusError::internal)?;
    // The lists go before the closing brace.
    opening.pop();
    opening.extend(br#","contents":["#);
    let text = |text: Bytes| stream::iter([Ok(text)]);
    let chunks = text(opening.into())
        .chain(items(history.clone(), view.clone(), contents))
        .chain(text(r#"],"dependents":["#.into()))
        .chain(items(history.clone(), view, dependents))
        .chain(text("]}\n".into()));
    Ok(chunks.boxed())
}

/// Finds the last deletion among an object's records, and what went with it.
async fn search(
    history: &Arc<History>,
    caller: &Caller,
    view: &Arc<View>,
    name: Name,
    records: Vec<Readable>,
) -> Result<(Deleted, Taken), StatusError> {
    let deletion = records
        .iter()
        .position(|found| found.is_deleted())
        .filter(|deletion| deletion + 1 < records.len());
    let deletion = deletion.ok_or_else(|| {
        StatusError::gone(format!(
            "the history has no deletion of {} {:?}",
            name.resource, name.name
        ))
    })?;
    let time = time_text(records[deletion].record.time);
    let search = history.read(view, move |_, view| {
        before_deletion(view, &records[deletion..])
    });
    let (object, revision) = search.await?.ok_or_else(|| forgotten(&name))?;
    let has_contents =
        name.is("", "namespaces") || name.is(DEFINITIONS.group, DEFINITIONS.resource);
    let mut deleted = Deleted {
        time,
        revision,
        object,
        is_partial: true,
    };
    let moment = match history
        .read(view, move |_, view| view.moment(When::Revision(revision)))
        .await?
    {
        Ok(moment) => moment,
        Err(why) if has_contents => return Err(StatusError::gone(why)),
        Err(_) => return Ok((deleted, Taken::default())),
    };
    if name.is("", "namespaces") && moment.left_out().contains(&name.name) {
        return Err(StatusError::gone(past::left_out(&name.name)));
    }
    let lacks_some =
        name.namespace.is_empty() && !name.is("", "namespaces") && !moment.left_out().is_empty();
    deleted.is_partial = lacks_some
        || !caller
            .may(RequestInfo::list("*", "*", &name.namespace))
            .await;
    let (mut contents, mut others) = (Vec::new(), Vec::new());
    for (other, found) in within_reach(history, caller, view, name.clone(), moment.clone()).await? {
        if is_content(&other, &name) {
            &mut contents
        } else {
            &mut others
        }
        .push((other, found));
    }
    let (mut gone, cluster) = (
        vec![meta::uid(&deleted.object).to_owned()],
        caller.cluster.clone(),
    );
    let read = history.read(view, move |history, view| {
        // What is in a namespace owns nothing outside it.
        if !name.is("", "namespaces") {
            view.each_value(
                &Vec::from_iter(contents.iter().map(|(_, found)| found)),
                |_, value| {
                    gone.push(Ownership::of(value).uid);
                    Ok(())
                },
            )?;
        }
        let present = |key: &[u8]| {
            let [group, resource, namespace, name] = history.names.split(key)?;
            Some(cluster.cached(group, resource, namespace, name)?.to_json())
        };
        let records = Vec::from_iter(others.iter().map(|(_, found)| found));
        let taken = dependents::taken_along(view, &moment, &records, gone, present)?;
        Ok(Taken {
            contents,
            dependents: taken
                .into_iter()
                .map(|index| others[index].clone())
                .collect(),
        })
    });
    Ok((deleted, read.await?))
}

/// `records` begin with a deletion. Returns the last state that was not terminating, and the last
/// revision of the cluster that had it.
fn before_deletion(view: &View, records: &[Readable]) -> io::Result<Option<(Value, i64)>> {
    let mut oldest = None;
    for pair in records.windows(2).take_while(|pair| !pair[1].is_deleted()) {
        let Some(object) = object(view, &pair[1])? else {
            break;
        };
        let end_of_span = view
            .spans
            .iter()
            .rev()
            .find(|span| span.since < pair[0].record.time)
            .map(|span| span.through);
        let revision = end_of_span
            .filter(|_| pair[0].is_from_snapshot())
            .unwrap_or(pair[0].record.revision - 1);
        if meta::deletion_timestamp(&object).is_none() {
            return Ok(Some((object, revision)));
        }
        oldest = Some((object, revision));
    }
    Ok(oldest)
}

fn is_content(object: &Name, of: &Name) -> bool {
    let is_of_kind = of.name.split_once('.') == Some((&object.resource, &object.group));
    (of.is("", "namespaces") && object.namespace == of.name)
        || (of.is(DEFINITIONS.group, DEFINITIONS.resource) && is_of_kind)
}

/// The objects of that moment that can have gone with one, as far as the caller may list them.
async fn within_reach(
    history: &Arc<History>,
    caller: &Caller,
    view: &Arc<View>,
    of: Name,
    moment: Moment,
) -> Result<Vec<(Name, Readable)>, StatusError> {
    let state = history.read(view, move |history, _| {
        let is_near = |[group, resource, namespace, _]: [&str; 4]| match (group, resource) {
            ("", "events") => false,
            _ if of.is("", "namespaces") => namespace.is_empty() || namespace == of.name,
            _ => of.namespace.is_empty() || namespace == of.namespace,
        };
        moment.state(|key| history.names.split(key).is_some_and(is_near))
    });
    let (mut listable, mut allowed) = (
        rights::Listable::of(history, view, caller, Reads::Values),
        Vec::new(),
    );
    for (key, found) in state.await? {
        let name = history.names.of(&key).unwrap_or_default();
        if let Some(found) = listable
            .window(&name)
            .await?
            .and_then(|window| window.admit(found))
        {
            allowed.push((name, found));
        }
    }
    Ok(allowed)
}

/// Streams the items of a JSON list, a batch at a time.
fn items(
    history: Arc<History>,
    view: Arc<View>,
    records: Vec<(Name, Readable)>,
) -> impl Stream<Item = Result<Bytes, StatusError>> {
    let records = Arc::new(records);
    stream::try_unfold(0, move |sent| {
        let (history, view, records) = (history.clone(), view.clone(), records.clone());
        async move {
            let end = sent
                + files::count_within(records[sent..].iter().map(|(_, found)| found), BATCH_BYTES);
            if end == sent {
                return Ok(None);
            }
            let chunk = history
                .read(&view, move |_, view| {
                    encode(view, &records[sent..end], sent == 0)
                })
                .await?;
            Ok(Some((chunk, end)))
        }
    })
}

/// Reads the values of a batch, and writes them as items of a JSON list.
fn encode(view: &View, batch: &[(Name, Readable)], opens_list: bool) -> io::Result<Bytes> {
    let mut contents = Vec::from_iter(batch.iter().map(|(name, _)| Content { name, object: None }));
    view.each_value(
        &Vec::from_iter(batch.iter().map(|(_, found)| found)),
        |index, value| {
            contents[index].object = stored::parse(value)
                .map(|object| to_raw_value(&object))
                .transpose()?;
            Ok(())
        },
    )?;
    let mut chunk = Vec::new();
    for (index, content) in contents.into_iter().enumerate() {
        if index > 0 || !opens_list {
            chunk.push(b',');
        }
        serde_json::to_writer(&mut chunk, &content)?;
    }
    Ok(chunk.into())
}
