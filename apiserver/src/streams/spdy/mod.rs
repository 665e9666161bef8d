//! SPDY/3.1 as far as clients of Kubernetes speak it: on the connection itself, or tunnelled through a WebSocket (KEP-4006).
//!
//! Clients send no window updates and expect none (the Go library behind them has no flow control); the connection's own
//! back-pressure holds.

pub mod command;
mod dictionary;
mod frame;
mod headers;
mod upgrade;

pub use frame::{Frame, PROTOCOL_ERROR, REFUSED, Reader, data, fin, pong, reply, reset};
pub use upgrade::{accept, is_wanted};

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
