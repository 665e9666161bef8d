//! Why the gateway does not pass a request on.

use http::StatusCode;
use keelson_grpc::observation::response::Reason;

#[derive(Clone, Copy, Debug)]
pub struct Failure {
    pub status: StatusCode,
    /// What the client and the access log are told.
    pub why: &'static str,
    /// What `keelson why` is told.
    pub reason: Reason,
}

impl Failure {
    pub const fn new(status: StatusCode, why: &'static str) -> Failure {
        Failure {
            status,
            why,
            reason: Reason::Other,
        }
    }

    pub const fn because(self, reason: Reason) -> Failure {
        Failure { reason, ..self }
    }
}

pub const BAD_PATH: Failure = Failure::new(StatusCode::BAD_REQUEST, "the path is ambiguous");
pub const BAD_BODY: Failure = Failure::new(
    StatusCode::BAD_REQUEST,
    "the request's body is malformed or incomplete",
);
pub const LATE_BODY: Failure = Failure::new(
    StatusCode::REQUEST_TIMEOUT,
    "the request's body did not arrive in time",
);
pub const TOO_LARGE: Failure = Failure::new(
    StatusCode::PAYLOAD_TOO_LARGE,
    "the request's body is larger than the Ingress allows",
)
.because(Reason::BodyTooLarge);
pub const LONG_REDIRECT: Failure =
    Failure::new(StatusCode::URI_TOO_LONG, "the redirect would be too long");
pub const MISDIRECTED: Failure = Failure::new(
    StatusCode::MISDIRECTED_REQUEST,
    "this host needs a connection of its own",
);
pub const MISCONFIGURED: Failure = Failure::new(
    StatusCode::SERVICE_UNAVAILABLE,
    "the Ingress is misconfigured; see its events",
);
