//! Why the gateway does not pass a request on.

use http::StatusCode;

/// An error's status, with what the client and the access log are told.
#[derive(Clone, Copy, Debug)]
pub struct Failure(pub StatusCode, pub &'static str);

pub const BAD_PATH: Failure = Failure(StatusCode::BAD_REQUEST, "the path is ambiguous");
pub const BAD_BODY: Failure = Failure(StatusCode::BAD_REQUEST, "the request's body is malformed or incomplete");
pub const LATE_BODY: Failure = Failure(StatusCode::REQUEST_TIMEOUT, "the request's body did not arrive in time");
pub const TOO_LARGE: Failure =
    Failure(StatusCode::PAYLOAD_TOO_LARGE, "the request's body is larger than the Ingress allows");
pub const LONG_REDIRECT: Failure = Failure(StatusCode::URI_TOO_LONG, "the redirect would be too long");
pub const MISDIRECTED: Failure = Failure(StatusCode::MISDIRECTED_REQUEST, "this host needs a connection of its own");
pub const MISCONFIGURED: Failure =
    Failure(StatusCode::SERVICE_UNAVAILABLE, "the Ingress is misconfigured; see its events");
