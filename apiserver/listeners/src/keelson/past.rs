//! `/keelson/v1/at/MOMENT/` in front of a path of the Kubernetes API: the same API, read-only, as
//! it was at a time or a revision.

use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::Listing;
use apiserver_cache::query::Options;
use apiserver_cluster::caller::{Caller, PREFIX};
use apiserver_cluster::request::{Content, Reply};
use apiserver_history::past::Past;
use apiserver_registry::Kinds;
use apiserver_registry::user::User;
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::Method;
use keelson_objects::status::StatusError;
use serde_json::json;

use super::history;
use crate::encoding::accept::{Encoding, View};
use crate::encoding::form::Form;
use crate::encoding::{encode, respond, views};
use crate::flow_control::Held;
use crate::gate::Gate;
use crate::messages::message::{Body, Build, Head, Response, not_found};
use crate::messages::path::ResourcePath;
use crate::messages::{message, path};
use crate::pages::discovery::Discovery;

const MAX_WATCH_TIME: Duration = Duration::from_secs(3600);

/// What the head of a request says.
pub(crate) struct Read<'a> {
    pub head: &'a Head,
    /// None: the path is no resource's.
    pub path: Option<&'a ResourcePath<'a>>,
    pub verb: &'a str,
    pub options: &'a Options,
    pub form: Form,
}

/// The moment that a path begins with, if any, and the rest of it.
pub(crate) fn split(path: &str) -> (Option<&str>, &str) {
    let Some(rest) = path
        .strip_prefix(PREFIX)
        .and_then(|route| route.strip_prefix("at/"))
    else {
        return (None, path);
    };
    let (moment, rest) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    (Some(moment), rest)
}

pub(crate) async fn respond(
    gate: &Gate,
    user: &Arc<User>,
    read: Read<'_>,
) -> Result<Response, StatusError> {
    let Read {
        head,
        verb,
        options,
        form,
        ..
    } = read;
    if head.method != Method::GET {
        let mut status = StatusError::method_not_allowed().into_status();
        status.message = "the past is read-only".to_owned();
        return Err(status.into());
    }
    let (caller, (moment, rest)) = (
        Caller {
            cluster: gate.pipeline.cluster(),
            user: user.clone(),
        },
        split(head.path()),
    );
    let past = Past::at(
        history::of(gate)?,
        &caller.cluster,
        &path::decode(moment.unwrap_or_default()),
    )
    .await?;
    let Some(path) = read.path else {
        return discovery(&past, &caller, rest, head).await;
    };
    if !matches!(&*path.subresource, "" | "status") {
        return Err(StatusError::bad_request(format!(
            "the history has objects, and not their {}",
            path.subresource
        )));
    }
    let (listing, warnings) = past.list(&caller, (verb, path.target()), options).await?;
    let kind = listing.kind.clone();
    let held = gate.tenants.buffer_past(
        user,
        listing
            .entries
            .iter()
            .map(|entry| entry.json_length())
            .sum(),
    )?;
    if verb == "watch" {
        return watch(listing, held, &read);
    }
    if verb == "get" && listing.entries.is_empty() {
        let missing = || StatusError::not_found(&kind.as_group_resource(), &path.name);
        return Err(warnings.first().map_or_else(missing, StatusError::gone));
    }
    // A table shows the ages of that time, also of a single object.
    let (form, is_table) = (
        Form {
            now: Some(past.seconds()),
            ..form
        },
        matches!(form.accepted.view, View::Table(_)),
    );
    let content = match verb {
        "get" if !is_table => Content::Object(listing.entries[0].to_json()),
        _ => Content::List(listing),
    };
    let response = respond::respond(
        &kind,
        Reply {
            code: 200,
            content,
            warnings,
        },
        form,
        user,
        head,
        &mut None,
    )
    .await;
    Ok(response.map(|body| match body {
        Body::Chunks(chunks, length) => Body::Chunks(holding(chunks, held).boxed_local(), length),
        whole => whole,
    }))
}

fn holding<Item>(items: impl Stream<Item = Item>, held: Held) -> impl Stream<Item = Item> {
    items.inspect(move |_| {
        let _ = &held;
    })
}

/// With the custom kinds of that time, and without the groups of extension API servers.
async fn discovery(
    past: &Past,
    caller: &Caller,
    path: &str,
    head: &Head,
) -> Result<Response, StatusError> {
    let (cluster, settings) = (&caller.cluster, caller.cluster.settings());
    let mut kinds = cluster.registry().kinds().to_vec();
    if path.starts_with("/apis") {
        kinds.extend(past.custom_kinds(cluster).await?);
    }
    let address =
        std::net::SocketAddr::new(settings.advertise_address, settings.secure_port).to_string();
    Ok(Discovery::new(&Kinds::new(0, kinds, Vec::new()), &address)
        .respond_to(path, head)
        .unwrap_or_else(not_found))
}

/// The objects of that moment, if they are asked for. Nothing happens after them.
fn watch(mut listing: Listing, held: Held, read: &Read<'_>) -> Result<Response, StatusError> {
    let (
        options,
        Form {
            accepted, include, ..
        },
    ) = (read.options, read.form);
    if !options
        .send_initial_events
        .unwrap_or(matches!(options.resource_version.as_str(), "" | "0"))
    {
        listing.entries.clear();
    }
    let kind = listing.kind;
    let encoding = if kind.form.is_some() {
        Encoding::Json
    } else {
        accepted.encoding
    };
    let metadata = json!({ "resourceVersion": listing.revision.to_string(), "annotations": { "k8s.io/initial-events-end": "true" } });
    let end = json!({ "kind": kind.kind, "apiVersion": kind.api_version(), "metadata": metadata });
    let end =
        (options.send_initial_events == Some(true)).then(|| ("BOOKMARK", end.to_string().into()));
    let events = listing
        .entries
        .into_iter()
        .map(|entry| ("ADDED", entry.to_json()))
        .chain(end);
    let frames = stream::iter(events.enumerate()).map(move |(index, (change, json))| {
        encode::watch_frame(
            change,
            &views::of_object(&kind, &json, accepted.view, include, index == 0)?,
            encoding,
        )
    });
    let timeout = u64::try_from(options.timeout_seconds)
        .ok()
        .filter(|seconds| *seconds > 0)
        .map(Duration::from_secs);
    let silence = tokio::time::sleep(timeout.unwrap_or(MAX_WATCH_TIME).min(MAX_WATCH_TIME));
    let frames = holding(frames, held)
        .chain(stream::pending::<Result<Bytes, StatusError>>().take_until(silence));
    let media_type = if encoding == Encoding::Protobuf {
        "application/vnd.kubernetes.protobuf;stream=watch"
    } else {
        "application/json"
    };
    Ok(message::ok().content_type(media_type).streaming(frames))
}
