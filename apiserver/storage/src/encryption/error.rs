//! Why a value cannot be encrypted or decrypted.

use std::ops::RangeInclusive;
use std::time::Duration;

/// It is `Clone`, because a KMS plugin's last failure is kept and reported to each caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "no matching prefix found: the value is not encrypted, and the providers do not include identity"
    )]
    NotEncrypted,
    #[error("no matching prefix found: no provider has the key for {prefix:?}")]
    UnknownKey { prefix: String },
    #[error("the key for {prefix:?} is another one, or the value is damaged")]
    WrongKey { prefix: String },
    /// A cipher without authentication has produced something that is no object.
    #[error("its key of that name is another one")]
    Garbled,
    #[error("the value is damaged")]
    Damaged,
    #[error("unknown encryptedDEKSourceType: {0}")]
    UnknownSourceType(i32),
    #[error("the cipher failed")]
    Cipher,
    #[error("failed to decrypt DEK: {0}")]
    DataKey(Box<Error>),
    #[error("KMS provider {name} is not healthy: {cause}")]
    Unhealthy { name: String, cause: Box<Error> },
    #[error("KMS provider {name} does not respond")]
    Unresponsive { name: String },
    #[error("cannot connect to {socket:?}: {cause}")]
    Connect { socket: String, cause: String },
    #[error("{method} failed with {code:?}: {message}")]
    Call {
        method: &'static str,
        code: tonic::Code,
        message: String,
    },
    #[error("{method} timed out after {timeout:?}")]
    TimedOut {
        method: &'static str,
        timeout: Duration,
    },
    #[error("got unexpected healthz status: {0}")]
    Healthz(String),
    #[error("expected KMSv2 API version v2, got {0}")]
    Version(String),
    #[error("Status and Encrypt name different keys")]
    KeyChanged,
    #[error("{what} is {length} bytes, expected {} to {}", allowed.start(), allowed.end())]
    Size {
        what: &'static str,
        length: usize,
        allowed: RangeInclusive<usize>,
    },
}
