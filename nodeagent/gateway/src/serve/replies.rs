//! Responses of the gateway's own.

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};

use super::body::Content;

/// An error's status, with what the client and the access log are told.
#[derive(Clone, Copy, Debug)]
pub struct Failure(pub StatusCode, pub &'static str);

pub const BAD_PATH: Failure = Failure(StatusCode::BAD_REQUEST, "the path is ambiguous");
pub const BAD_BODY: Failure = Failure(StatusCode::BAD_REQUEST, "the request's body is malformed or incomplete");
pub const LATE_BODY: Failure = Failure(StatusCode::REQUEST_TIMEOUT, "the request's body did not arrive in time");
pub const TOO_LARGE: Failure =
    Failure(StatusCode::PAYLOAD_TOO_LARGE, "the request's body is larger than the Ingress allows");
pub const MISDIRECTED: Failure = Failure(StatusCode::MISDIRECTED_REQUEST, "this host needs a connection of its own");
pub const MISCONFIGURED: Failure =
    Failure(StatusCode::SERVICE_UNAVAILABLE, "the Ingress is misconfigured; see its events");

pub fn empty(status: StatusCode) -> Response<Content> {
    let mut response = Response::new(Content::Text(Bytes::new()));
    *response.status_mut() = status;
    response
}

pub fn text(status: StatusCode, text: String) -> Response<Content> {
    let mut response = empty(status).map(|_| Content::Text(text.into()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

pub fn redirect(status: StatusCode, location: impl TryInto<HeaderValue>) -> Result<Response<Content>, Failure> {
    let mut response = empty(status);
    response.headers_mut().insert(header::LOCATION, location.try_into().map_err(|_| BAD_PATH)?);
    Ok(response)
}
