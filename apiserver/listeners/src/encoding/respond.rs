//! From the pipeline's response to an HTTP response.

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header, response::Builder};
use hyper::body::Incoming;
use keelson_objects::status::StatusError;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::accept::{Accepted, Encoding, View};
use super::encode;
use super::views;
use super::watching;
use crate::cache::Listing;
use crate::messages::message::{Build, Head, Response};
use crate::messages::{body, message, warnings};
use crate::pipeline::{Content, Reply};
use crate::registry::{IncludeObject, Kind};

/// Upstream compresses responses from this size on.
const GZIP_FROM: usize = 128 * 1024;
/// Lists up to this size go out in one piece.
const ONE_PIECE: usize = 256 * 1024;
/// A list up to this size is converted in about a millisecond.
const CONVERTED_IN_PLACE: usize = 64 * 1024;

/// What the client asked of the response's form.
#[derive(Clone, Copy)]
pub(crate) struct Form {
    pub accepted: Accepted,
    pub include: IncludeObject,
    pub pretty: bool,
    pub gzip: bool,
}

impl Form {
    /// JSON as it is.
    pub const PLAIN: Form = Form {
        accepted: Accepted { encoding: Encoding::Json, view: View::Plain },
        include: IncludeObject::Metadata,
        pretty: false,
        gzip: false,
    };
}

/// `request` and the rest of its body are of the client that the response is for.
pub(crate) async fn respond(
    kind: &Kind,
    respond: Reply,
    mut form: Form,
    request: &Head,
    body: &mut Option<Incoming>,
) -> Response {
    // Custom objects have no protobuf form, and clients that prefer it read JSON too.
    if kind.form.is_some() && form.accepted.encoding == Encoding::Protobuf && form.accepted.view == View::Plain {
        form.accepted.encoding = Encoding::Json;
    }
    let code = StatusCode::from_u16(respond.code).unwrap_or(StatusCode::OK);
    let builder = begin(code, &respond.warnings);
    let result = match respond.content {
        Content::Object(json) => object(kind, &json, form).map(|bytes| send(builder, bytes, form)),
        Content::List(listing) if form.accepted.view == View::Plain && is_json(form) => {
            Ok(plain_list(builder, listing, form))
        }
        Content::List(listing) => converted_list(listing, form).await.map(|bytes| send(builder, bytes, form)),
        Content::Watch(watch) => {
            if let Some(body) = body.take_if(|_| request.wants_websocket()) {
                let upgraded =
                    Box::pin(watching::over_websocket(watch, form.accepted, form.include, request, body)).await;
                return upgraded.unwrap_or_else(|failure| error(&failure, form));
            }
            let media_type = match form.accepted.encoding {
                Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
                _ => "application/json",
            };
            Ok(builder.content_type(media_type).chunks(watching::frames(watch, form.accepted, form.include), None))
        }
    };
    result.unwrap_or_else(|failure| error(&failure, form))
}

fn begin(code: StatusCode, warnings: &[String]) -> Builder {
    let builder =
        message::with_status(code).header(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    warnings::headers(warnings).into_iter().fold(builder, |builder, warning| builder.header(header::WARNING, warning))
}

/// A list in another form than the cached JSON. A large one takes several times its size in memory and much CPU time, so few are
/// converted at once, and not on the thread that serves other requests.
async fn converted_list(listing: Listing, form: Form) -> Result<Bytes, StatusError> {
    static CONVERSIONS: Semaphore = Semaphore::const_new(2);
    let is_small = listing.json_length() <= CONVERTED_IN_PLACE;
    let convert = move || {
        let list = views::of_list(&listing, form.accepted.view, form.include)?;
        encode::value_document(&list, form.accepted.encoding, form.pretty)
    };
    if is_small {
        return convert();
    }
    let permit = CONVERSIONS.acquire().await.map_err(StatusError::internal)?;
    // The permit goes along, since the conversion goes on if the client leaves.
    let converted = keelson_process::spawn_blocking(move || (convert(), permit).0);
    converted.await.map_err(StatusError::internal)?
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
    let value: Value = serde_json::from_slice(json).map_err(StatusError::internal)?;
    let shown = views::of_object(kind, value, form.accepted.view, form.include, true);
    encode::value_document(&shown, form.accepted.encoding, form.pretty)
}

pub(crate) fn send(builder: Builder, bytes: Bytes, form: Form) -> Response {
    let builder = builder.content_type(form.accepted.encoding.media_type());
    if !form.gzip || bytes.len() < GZIP_FROM {
        return builder.bytes(bytes);
    }
    compressed(builder, futures::stream::iter([bytes]))
}

fn plain_list(builder: Builder, listing: Listing, form: Form) -> Response {
    let (builder, length) = (builder.content_type("application/json"), listing.json_length());
    if form.gzip && length >= GZIP_FROM {
        return compressed(builder, body::list_chunks(listing));
    }
    if length <= ONE_PIECE {
        return builder.bytes(listing.json());
    }
    // The length is known, so clients can make room at once.
    builder.chunks(body::list_chunks(listing), Some(length as u64))
}

fn compressed(builder: Builder, chunks: impl futures::Stream<Item = Bytes> + 'static) -> Response {
    let builder = builder.header(header::CONTENT_ENCODING, "gzip").header(header::VARY, "Accept-Encoding");
    builder.chunks(body::gzip(chunks), None)
}
