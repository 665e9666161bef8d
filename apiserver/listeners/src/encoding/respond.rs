//! From the pipeline's response to an HTTP response.

use std::sync::Arc;

use apiserver_cache::Listing;
use apiserver_cluster::request::{Content, Reply};
use apiserver_registry::Kind;
use apiserver_registry::user::User;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::response::Builder;
use http::{HeaderValue, StatusCode, header};
use hyper::body::Incoming;
use keelson_objects::status::StatusError;

use super::accept::{Encoding, View};
use super::form::{Form, send, send_chunks};
use super::{encode, lists, views, watching};
use crate::messages::message::{Build, Head, Response};
use crate::messages::{body, message, warnings};

/// Lists up to this size go out in one piece.
const ONE_PIECE: usize = 256 * 1024;
/// An object from this size on is not copied to end it with a line break.
const SHARED_FROM: usize = 32 * 1024;

/// `user`, `request` and the rest of its body are of the client that the response is for.
pub(crate) async fn respond(
    kind: &Kind,
    respond: Reply,
    mut form: Form,
    user: &Arc<User>,
    request: &Head,
    body: &mut Option<Incoming>,
) -> Response {
    // Custom objects have no protobuf form, and clients that prefer it read JSON too.
    if kind.form.is_some()
        && form.accepted.encoding == Encoding::Protobuf
        && form.accepted.view == View::Plain
    {
        form.accepted.encoding = Encoding::Json;
    }
    let code = StatusCode::from_u16(respond.code).unwrap_or(StatusCode::OK);
    let builder = begin(code, &respond.warnings);
    let result = match respond.content {
        Content::Object(json)
            if json.len() >= SHARED_FROM && form.accepted.view == View::Plain && is_json(form) =>
        {
            let length = json.len() + 1;
            Ok(send_chunks(
                builder,
                stream::iter([json, "\n".into()]).map(Ok),
                Some(length),
                form,
            ))
        }
        Content::Object(json) => object(kind, &json, form).map(|bytes| send(builder, bytes, form)),
        Content::List(listing) if form.accepted.view == View::Plain && is_json(form) => {
            Ok(plain_list(builder, listing, form))
        }
        Content::List(listing) => Box::pin(lists::respond(builder, listing, form, user)).await,
        Content::Watch(watch) => {
            if let Some(body) = body.take_if(|_| request.wants_websocket()) {
                let upgraded = Box::pin(watching::over_websocket(
                    watch,
                    form.accepted,
                    form.include,
                    request,
                    body,
                ))
                .await;
                return upgraded.unwrap_or_else(|failure| error(&failure, form));
            }
            let media_type = match form.accepted.encoding {
                Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
                _ => "application/json",
            };
            Ok(builder
                .content_type(media_type)
                .chunks(watching::frames(watch, form.accepted, form.include), None))
        }
    };
    result.unwrap_or_else(|failure| error(&failure, form))
}

fn begin(code: StatusCode, warnings: &[String]) -> Builder {
    let builder = message::with_status(code).header(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-cache, private"),
    );
    warnings::headers(warnings)
        .into_iter()
        .fold(builder, |builder, warning| {
            builder.header(header::WARNING, warning)
        })
}

pub(crate) fn error(failure: &StatusError, form: Form) -> Response {
    rejection(failure, &[], form)
}

pub(crate) fn rejection(failure: &StatusError, warnings: &[String], form: Form) -> Response {
    let code = StatusCode::from_u16(failure.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut builder = begin(code, warnings);
    if let Some(seconds) = failure.retry_after_seconds() {
        builder = builder.header(header::RETRY_AFTER, seconds.to_string());
    }
    let status = Bytes::from(failure.status().to_bytes());
    let encoding = form.accepted.encoding;
    match encode::document(&status, encoding, form.pretty) {
        Ok(bytes) => builder.content_type(encoding.media_type()).bytes(bytes),
        Err(_) => builder.content_type("application/json").bytes(status),
    }
}

fn is_json(form: Form) -> bool {
    form.accepted.encoding == Encoding::Json && !form.pretty
}

fn object(kind: &Kind, json: &Bytes, form: Form) -> Result<Bytes, StatusError> {
    if form.accepted.view == View::Plain {
        return encode::document(json, form.accepted.encoding, form.pretty);
    }
    let shown = views::of_object(kind, json, form.accepted.view, form.include, true)?;
    encode::value_document(&shown, form.accepted.encoding, form.pretty)
}

fn plain_list(builder: Builder, listing: Listing, form: Form) -> Response {
    let length = listing.json_length();
    if length <= ONE_PIECE {
        return send(builder, listing.json(), form);
    }
    // The length is known, so clients can make room at once.
    send_chunks(
        builder,
        body::list_chunks(listing).map(Ok),
        Some(length),
        form,
    )
}
