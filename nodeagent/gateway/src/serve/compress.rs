//! Decides which responses are compressed with gzip, and gives them the headers for that.

use std::sync::Arc;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Method, Response};
use http_body::Body as _;
use tokio::sync::Semaphore;

use super::download::{Compressed, Content};
use super::headers::items;

/// Each holds some 300 kB. Further responses are sent as they are.
pub const MAX_COMPRESSIONS: usize = 128;
const MIN_BODY_BYTES: u64 = 256;

pub fn is_accepted(request: &Parts) -> bool {
    let is_gzip = |item: &str| {
        let (coding, quality) = item.split_once(';').unwrap_or((item, ""));
        let quality = quality
            .split_once('=')
            .and_then(|(_, number)| number.trim().parse::<f32>().ok());
        coding.trim_end().eq_ignore_ascii_case("gzip") && quality != Some(0.0)
    };
    request.method != Method::HEAD
        && items(&request.headers, header::ACCEPT_ENCODING, ',').any(is_gzip)
}

fn is_compressible(headers: &HeaderMap) -> bool {
    let kind = items(headers, header::CONTENT_TYPE, ';')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let is_text = (kind.starts_with("text/") && kind != "text/event-stream")
        || ["json", "/xml", "+xml", "javascript", "/wasm"]
            .iter()
            .any(|end| kind.ends_with(end));
    let is_forbidden = items(headers, header::CACHE_CONTROL, ',')
        .any(|it| it.eq_ignore_ascii_case("no-transform"));
    is_text
        && !is_forbidden
        && !kind.starts_with("application/grpc")
        && !headers.contains_key(header::CONTENT_ENCODING)
}

pub fn apply(
    response: Response<Content>,
    is_accepted: bool,
    compressors: &Arc<Semaphore>,
) -> Response<Content> {
    let (mut parts, content) = response.into_parts();
    let content = match content {
        Content::Streamed(body)
            if matches!(parts.status.as_u16(), 200 | 403 | 404)
                && is_compressible(&parts.headers) =>
        {
            parts
                .headers
                .append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
            let is_worth_it = is_accepted
                && body
                    .body
                    .size_hint()
                    .exact()
                    .is_none_or(|length| length >= MIN_BODY_BYTES);
            match is_worth_it
                .then(|| compressors.clone().try_acquire_owned().ok())
                .flatten()
            {
                Some(permit) => {
                    describe(&mut parts.headers);
                    Content::Compressed(Box::new(Compressed::new(body, permit)))
                }
                None => Content::Streamed(body),
            }
        }
        other => other,
    };
    Response::from_parts(parts, content)
}

/// The bytes are no longer those that the backend's length, ranges, digests and strong validator
/// speak of.
fn describe(headers: &mut HeaderMap) {
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    for name in [
        "content-length",
        "accept-ranges",
        "content-digest",
        "repr-digest",
        "digest",
        "content-md5",
    ] {
        headers.remove(name);
    }
    let strong = headers
        .get(header::ETAG)
        .map(HeaderValue::as_bytes)
        .filter(|tag| tag.starts_with(b"\""));
    if let Some(weak) = strong.and_then(|tag| HeaderValue::try_from([b"W/", tag].concat()).ok()) {
        headers.insert(header::ETAG, weak);
    }
}
