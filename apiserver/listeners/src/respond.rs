//! From the pipeline's answer to an HTTP response.

use actix_web::{
    HttpRequest, HttpResponse, HttpResponseBuilder,
    http::{StatusCode, header},
    web::Payload,
};
use bytes::Bytes;
use futures::StreamExt;
use keelson_objects::status::StatusError;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::{
    accept::{Accepted, Encoding, View},
    body,
    connection::Line,
    encode, views, warnings, watching,
};
use crate::{
    cache::Listing,
    pipeline::{Answer, Content},
    presence::Client,
    registry::{IncludeObject, Kind},
    streams::websocket,
};

/// Upstream compresses answers from this size on.
const GZIP_FROM: usize = 128 * 1024;
/// Lists up to this size go out in one piece.
const ONE_PIECE: usize = 256 * 1024;
/// A list up to this size is converted in about a millisecond.
const CONVERTED_IN_PLACE: usize = 64 * 1024;

/// What the client asked of the answer's form.
#[derive(Clone, Copy)]
pub(super) struct Form {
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

/// `request` and the rest of its body are of the client that the answer is for.
pub(super) async fn answer(
    kind: &Kind,
    answer: Answer,
    mut form: Form,
    request: &HttpRequest,
    mut body: Option<Payload>,
) -> HttpResponse {
    // Custom objects have no protobuf form, and clients that prefer it read JSON too.
    if kind.form.is_some() && form.accepted.encoding == Encoding::Protobuf && form.accepted.view == View::Plain {
        form.accepted.encoding = Encoding::Json;
    }
    let code = StatusCode::from_u16(answer.code).unwrap_or(StatusCode::OK);
    let mut builder = HttpResponse::build(code);
    builder.insert_header((header::CACHE_CONTROL, "no-cache, private"));
    for warning in warnings::headers(&answer.warnings) {
        builder.append_header((header::WARNING, warning));
    }
    let result = match answer.content {
        Content::Object(json) => object(kind, &json, form).map(|bytes| send(&mut builder, bytes, form)),
        Content::List(listing) if form.accepted.view == View::Plain && is_json(form) => {
            Ok(plain_list(&mut builder, listing, form))
        }
        Content::List(listing) => converted_list(listing, form).await.map(|bytes| send(&mut builder, bytes, form)),
        Content::Watch(watch) => {
            if let Some(body) = body.take_if(|_| websocket::is_wanted(request)) {
                let upgraded = watching::over_websocket(watch, form.accepted, form.include, request, body);
                return upgraded.unwrap_or_else(|failure| error(&failure, form));
            }
            let media_type = match form.accepted.encoding {
                Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
                _ => "application/json",
            };
            let frames = watching::frames(watch, form.accepted, form.include, Line::of(request));
            let frames = Client::new(request, body).while_present(frames).map(Ok::<Bytes, std::convert::Infallible>);
            Ok(builder.insert_header((header::CONTENT_TYPE, media_type)).streaming(frames))
        }
    };
    result.unwrap_or_else(|failure| error(&failure, form))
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
    let converted = tokio::task::spawn_blocking(move || (convert(), permit).0);
    converted.await.map_err(StatusError::internal)?
}

pub(super) fn error(failure: &StatusError, form: Form) -> HttpResponse {
    refusal(failure, &[], form)
}

pub(super) fn refusal(failure: &StatusError, warnings: &[String], form: Form) -> HttpResponse {
    let code = StatusCode::from_u16(failure.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut builder = HttpResponse::build(code);
    builder.insert_header((header::CACHE_CONTROL, "no-cache, private"));
    for warning in warnings::headers(warnings) {
        builder.append_header((header::WARNING, warning));
    }
    if let Some(seconds) = failure.retry_after_seconds() {
        builder.insert_header((header::RETRY_AFTER, seconds.to_string()));
    }
    let status = Bytes::from(failure.status().to_bytes());
    let encoding = form.accepted.encoding;
    match encode::document(&status, encoding, form.pretty) {
        Ok(bytes) => builder.insert_header((header::CONTENT_TYPE, encoding.media_type())).body(bytes),
        Err(_) => builder.insert_header((header::CONTENT_TYPE, "application/json")).body(status),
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

pub(super) fn send(builder: &mut HttpResponseBuilder, bytes: Bytes, form: Form) -> HttpResponse {
    builder.insert_header((header::CONTENT_TYPE, form.accepted.encoding.media_type()));
    if !form.gzip || bytes.len() < GZIP_FROM {
        return builder.body(bytes);
    }
    builder.insert_header((header::CONTENT_ENCODING, "gzip")).insert_header((header::VARY, "Accept-Encoding"));
    let chunks = futures::stream::once(async move { bytes });
    builder.streaming(body::gzip(chunks).map(Ok::<Bytes, std::convert::Infallible>))
}

fn plain_list(builder: &mut HttpResponseBuilder, listing: Listing, form: Form) -> HttpResponse {
    builder.insert_header((header::CONTENT_TYPE, "application/json"));
    let length = listing.json_length();
    if form.gzip && length >= GZIP_FROM {
        builder.insert_header((header::CONTENT_ENCODING, "gzip")).insert_header((header::VARY, "Accept-Encoding"));
        let chunks = body::gzip(body::list_chunks(listing));
        return builder.streaming(chunks.map(Ok::<Bytes, std::convert::Infallible>));
    }
    if length <= ONE_PIECE {
        return builder.body(listing.json());
    }
    let chunks = body::list_chunks(listing).map(Ok::<Bytes, std::convert::Infallible>);
    // The length is known, so clients can make room at once.
    builder.no_chunking(length as u64).streaming(chunks)
}
