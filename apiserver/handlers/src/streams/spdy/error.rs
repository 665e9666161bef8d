//! Errors of the framing.

/// What makes a connection unusable.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    #[error("a frame of {0} bytes is too long")]
    TooLong(usize),
    #[error("a {0} frame is too short")]
    TooShort(&'static str),
    #[error("version {0} of the protocol is not spoken here")]
    Version(u16),
    #[error("headers cannot be decompressed: {0}")]
    Headers(&'static str),
}
