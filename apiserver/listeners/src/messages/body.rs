//! Bodies: reading one within its limit, and writing a list as chunks over shared buffers.

use std::io::Write;
use std::time::Duration;

use apiserver_cache::Listing;
use apiserver_pipeline::BODY_LIMIT;
use bytes::{BufMut, Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::Version;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use keelson_objects::status::StatusError;

use super::message::Head;

/// What is read past the limit before the client is cut off.
const DRAINED: usize = 32 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// What a list's chunk holds at least before it is sent.
const CHUNK: usize = 256 * 1024;

/// The whole body, or 413.
pub(crate) async fn read(head: &Head, body: &mut Incoming) -> Result<Bytes, StatusError> {
    let announced = head.content_length();
    if announced.is_some_and(|length| length > BODY_LIMIT) {
        return Err(too_large());
    }
    let mut payload = (&mut *body).into_data_stream();
    let mut first = Bytes::new();
    let mut whole = BytesMut::new();
    while let Some(chunk) = payload.next().await {
        let chunk = chunk.map_err(|error| {
            StatusError::bad_request(format!("error reading the body: {error}"))
        })?;
        if first.len() + whole.len() + chunk.len() > BODY_LIMIT {
            return Err(too_large());
        }
        // Most bodies arrive in one piece, which needs no copy.
        if first.is_empty() && whole.is_empty() {
            first = chunk;
        } else {
            if whole.is_empty() {
                whole.reserve(announced.unwrap_or_default().max(first.len() + chunk.len()));
                whole.extend_from_slice(&std::mem::take(&mut first));
            }
            whole.extend_from_slice(&chunk);
        }
    }
    if was_reset(head.version, body) {
        return Err(StatusError::bad_request(
            "error reading the body: the stream was reset",
        ));
    }
    Ok(if whole.is_empty() {
        first
    } else {
        whole.freeze()
    })
}

/// For a body that has no more frames. To hyper, a stream that was reset with NO_ERROR has ended.
pub(crate) fn was_reset(version: Version, body: &Incoming) -> bool {
    version == Version::HTTP_2 && !body.is_end_stream()
}

pub(crate) fn too_large() -> StatusError {
    StatusError::request_entity_too_large(format!("limit is {BODY_LIMIT}"))
}

/// Reads on for a while without keeping anything: a client that is still sending would take an
/// early response with the end of the connection for a network failure, and never see the response.
pub(crate) async fn drain(payload: &mut Incoming, code: u16) {
    if payload.is_end_stream() {
        return;
    }
    let mut payload = payload.into_data_stream();
    let limit = if code == 413 { DRAINED } else { BODY_LIMIT };
    let reading = async {
        let mut passed = 0;
        while let Some(Ok(chunk)) = payload.next().await {
            passed += chunk.len();
            if passed > limit {
                return;
            }
        }
    };
    // A client that stalls gets its response all the same.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, reading).await;
}

/// A list in JSON, chunk by chunk: memory for one chunk, whatever the size of the list.
pub(crate) fn list_chunks(listing: Listing) -> impl Stream<Item = Bytes> {
    let mut next = 0;
    let mut ended = false;
    stream::iter(std::iter::from_fn(move || {
        if ended {
            return None;
        }
        let (head, tail) = listing.envelope();
        let mut chunk = BytesMut::with_capacity(CHUNK + 16 * 1024);
        if next == 0 {
            chunk.put_slice(head.as_bytes());
        }
        while let Some(entry) = listing.entries.get(next) {
            if next > 0 {
                chunk.put_u8(b',');
            }
            chunk.put_u8(b'{');
            chunk.put_slice(&listing.to_item(entry));
            next += 1;
            if chunk.len() >= CHUNK {
                return Some(chunk.freeze());
            }
        }
        chunk.put_slice(tail.as_bytes());
        ended = true;
        Some(chunk.freeze())
    }))
}

/// Compresses a stream of chunks. The fastest level, as upstream uses for lists.
pub(crate) fn gzip<Error>(
    chunks: impl Stream<Item = Result<Bytes, Error>>,
) -> impl Stream<Item = Result<Bytes, Error>> {
    let ended = stream::once(async { Ok(None) });
    let mut encoder = Some(GzEncoder::new(
        Vec::with_capacity(CHUNK / 4),
        Compression::fast(),
    ));
    chunks
        .map_ok(Some)
        .chain(ended)
        .try_filter_map(move |chunk| {
            let compressed = match (chunk, &mut encoder) {
                (Some(chunk), Some(open)) => {
                    // Writing to memory does not fail.
                    let _ = open.write_all(&chunk);
                    std::mem::take(open.get_mut())
                }
                (None, open) => open
                    .take()
                    .and_then(|encoder| encoder.finish().ok())
                    .unwrap_or_default(),
                (Some(_), None) => Vec::new(),
            };
            std::future::ready(Ok((!compressed.is_empty()).then(|| Bytes::from(compressed))))
        })
}
