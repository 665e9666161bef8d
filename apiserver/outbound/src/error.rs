//! Why a request got no usable response. The texts are those of upstream's client, which people
//! search for.

use bytes::Bytes;
use keelson_objects::status::StatusError;
use keelson_process::BoxError;

use crate::{MAX_RESPONSE_BYTES, complaint, in_words};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate, a key or the server's name cannot be used.
    #[error("{0}")]
    Configuration(BoxError),
    /// The Service does not exist, or has no endpoint that is ready.
    #[error("{0}")]
    Service(#[from] StatusError),
    #[error("{0}")]
    Request(#[from] http::Error),
    #[error("{}", in_words(.0.as_ref()))]
    Connection(BoxError),
    #[error("context deadline exceeded")]
    TimedOut,
    #[error("the response is larger than {} MiB", MAX_RESPONSE_BYTES >> 20)]
    TooLarge,
    #[error("{}", complaint(*code, body))]
    Status { code: u16, body: Bytes },
    #[error("Post {url:?}: {cause}")]
    Post { url: String, cause: Box<Error> },
}

impl Error {
    pub fn configuration(cause: impl Into<BoxError>) -> Error {
        Error::Configuration(cause.into())
    }
}

impl From<hyper_util::client::legacy::Error> for Error {
    fn from(error: hyper_util::client::legacy::Error) -> Error {
        Error::Connection(error.into())
    }
}

impl From<tokio::time::error::Elapsed> for Error {
    fn from(_: tokio::time::error::Elapsed) -> Error {
        Error::TimedOut
    }
}
