//! One request handed on, and its response handed back.

use apiserver_cluster::connection::{HttpRequest, Payload};
use apiserver_cluster::response;
use apiserver_cluster::response::{Body, Build, Response};
use apiserver_outbound::{Client, Destination};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use keelson_objects::status::StatusError;
use tokio_util::io::ReaderStream;

use super::links::Location;
use super::{body, headers};
use crate::streams::websocket;

/// A page up to this size has its links mended.
const MAX_PAGE_BYTES: usize = 8 << 20;

/// Where a request goes.
pub struct Target {
    pub client: Client,
    pub destination: Destination,
    /// The name by which the next server is asked.
    pub host: String,
    /// The path there, with the query.
    pub path: String,
    /// What this server says of the request. A name may come several times.
    pub headers: Vec<(String, String)>,
    /// The path by which the client comes to the next server's root, where pages have links of its
    /// own; else none.
    pub prefix: Option<String>,
    /// A redirection would lead the client, or this server, elsewhere.
    pub may_redirect: bool,
}

/// Asks the next server.
///
/// # Errors
/// It cannot be reached.
pub async fn forward(
    http: &HttpRequest,
    payload: Payload,
    target: Target,
) -> Result<Response, StatusError> {
    let is_upgrade = websocket::is_wanted(http);
    let mut onward = headers::onward(&http.headers, is_upgrade);
    headers::tell(&mut onward, &target.headers);
    if let Some(peer) = http.client {
        headers::add_forwarded_for(&mut onward, &peer.ip().to_string());
    }
    headers::set(&mut onward, "host", &target.host);
    let wants_page = onward
        .get(header::ACCEPT)
        .is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
    if target.prefix.is_some() && wants_page {
        // Links are looked for in plain text.
        onward.remove(header::ACCEPT_ENCODING);
    }

    let mut rest = Some(payload);
    let body = match rest.take_if(|_| http.has_body && !is_upgrade) {
        Some(payload) => body::onward(payload),
        None => apiserver_outbound::body(Bytes::new()),
    };
    let uri = target
        .destination
        .uri(&target.path)
        .map_err(|error| StatusError::bad_request(error.to_string()))?;
    let mut request = Request::new(body);
    (
        *request.method_mut(),
        *request.uri_mut(),
        *request.headers_mut(),
    ) = (http.method.clone(), uri, onward);
    let response = target.client.send(request).await.map_err(|error| {
        StatusError::service_unavailable(format!(
            "error trying to reach service: {}",
            apiserver_outbound::in_words(&error)
        ))
    })?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return upgrade(response, rest).await;
    }
    respond(http, response, target).await
}

async fn respond(
    http: &HttpRequest,
    response: http::Response<Incoming>,
    target: Target,
) -> Result<Response, StatusError> {
    let (head, body) = response.into_parts();
    let mut headers = headers::back(head.headers);
    let location = headers
        .get(header::LOCATION)
        .and_then(|value| value.to_str().ok())
        .map(str::to_owned);
    if head.status.is_redirection() && location.is_some() && !target.may_redirect {
        let why = "the backend attempted to redirect this request, which is not permitted";
        return Ok(response::text(StatusCode::BAD_GATEWAY, why));
    }
    let hosts = [target.host.as_str(), http.host()];
    let at = target.prefix.as_deref().map(|prefix| Location {
        prefix,
        hosts: &hosts,
    });
    if let (Some(at), Some(location)) = (&at, &location) {
        headers::set(&mut headers, "location", &at.link(location));
    }
    // Without a type, a browser would guess one.
    headers
        .entry(header::CONTENT_TYPE)
        .or_insert(HeaderValue::from_static("application/octet-stream"));
    let is_plain = !headers.contains_key(header::CONTENT_ENCODING);
    let is_page =
        location.is_none() && is_plain && headers::is_html(&headers) && http.method != Method::HEAD;
    let length = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse().ok());
    let pieces = body.into_data_stream().err_into().boxed_local();
    let body = match at.filter(|_| is_page) {
        Some(at) => page_with_links(pieces, length, &at).await?,
        None => Body::Chunks(pieces, length),
    };
    if let Body::Whole(page) = &body {
        headers.insert(header::CONTENT_LENGTH, page.len().into());
    }
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (head.status, headers);
    Ok(response)
}

/// Rewrites the links of a page. One that is too large, or not UTF-8, passes as it is.
async fn page_with_links(
    mut pieces: Payload,
    length: Option<u64>,
    at: &Location<'_>,
) -> Result<Body, StatusError> {
    let mut page = Vec::new();
    while let Some(piece) = pieces.try_next().await.map_err(StatusError::internal)? {
        page.extend_from_slice(&piece);
        if page.len() > MAX_PAGE_BYTES {
            return Ok(Body::Chunks(
                stream::iter([Ok(page.into())]).chain(pieces).boxed_local(),
                length,
            ));
        }
    }
    Ok(Body::Whole(match String::from_utf8(page) {
        Ok(page) => at.page(&page).into(),
        Err(other) => other.into_bytes().into(),
    }))
}

/// From here on both sides speak whatever they have agreed on.
async fn upgrade(
    mut theirs: http::Response<Incoming>,
    rest: Option<Payload>,
) -> Result<Response, StatusError> {
    let upgraded = hyper::upgrade::on(&mut theirs)
        .await
        .map_err(StatusError::internal)?;
    let (from, to) = tokio::io::split(TokioIo::new(upgraded));
    if let Some(payload) = rest {
        tokio::task::spawn_local(body::copy(payload, to));
    }
    let mut response = response::with_status(theirs.status()).streaming(ReaderStream::new(from));
    let protocol = theirs.headers().get(header::UPGRADE).cloned();
    *response.headers_mut() = headers::back(theirs.into_parts().0.headers);
    response
        .headers_mut()
        .extend(protocol.map(|protocol| (header::UPGRADE, protocol)));
    Ok(response)
}
