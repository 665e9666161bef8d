//! The form in which a client wants a response, and the sending of an encoded body in that form.

use apiserver_registry::IncludeObject;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::header;
use http::response::Builder;
use keelson_objects::status::StatusError;

use super::accept::{Accepted, Encoding, View};
use crate::messages::body;
use crate::messages::message::{Body, Build, Response};

/// Upstream compresses responses from this size on.
const GZIP_FROM: usize = 128 * 1024;

/// What the client asked of the response's form.
#[derive(Clone, Copy)]
pub(crate) struct Form {
    pub accepted: Accepted,
    pub include: IncludeObject,
    pub pretty: bool,
    pub gzip: bool,
    /// The time from which the table of a list measures ages, in seconds since the epoch, if that
    /// is not the present.
    pub now: Option<i64>,
}

impl Form {
    /// JSON as it is.
    pub const PLAIN: Form = Form {
        accepted: Accepted {
            encoding: Encoding::Json,
            view: View::Plain,
        },
        include: IncludeObject::Metadata,
        pretty: false,
        gzip: false,
        now: None,
    };
}

pub(super) fn send(builder: Builder, bytes: Bytes, form: Form) -> Response {
    if !form.gzip || bytes.len() < GZIP_FROM {
        return builder
            .content_type(form.accepted.encoding.media_type())
            .bytes(bytes);
    }
    send_chunks(builder, stream::iter([Ok(bytes)]), None, form)
}

/// Sends a body as it is made. An error breaks the response off, so that no client takes a part for
/// the whole.
pub(super) fn send_chunks(
    builder: Builder,
    chunks: impl Stream<Item = Result<Bytes, StatusError>> + 'static,
    length: Option<usize>,
    form: Form,
) -> Response {
    let builder = builder.content_type(form.accepted.encoding.media_type());
    if form.gzip && length.is_none_or(|length| length >= GZIP_FROM) {
        let builder = builder
            .header(header::CONTENT_ENCODING, "gzip")
            .header(header::VARY, "Accept-Encoding");
        return builder.streaming(body::gzip(chunks));
    }
    builder.finish(Body::Chunks(
        chunks.err_into().boxed_local(),
        length.map(|length| length as u64),
    ))
}
