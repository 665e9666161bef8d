//! SPDY/3.1 as far as clients of Kubernetes speak it: on the connection itself, or tunnelled
//! through a WebSocket (KEP-4006).
//!
//! Clients send no window updates and expect none (the Go library behind them has no flow control);
//! the connection's own back-pressure holds.

pub mod command;
mod dictionary;
mod error;
mod frame;
mod headers;
mod upgrade;

pub use error::Error;
pub use frame::{Frame, PROTOCOL_ERROR, REFUSED, Reader, data, fin, pong, reply, reset};
pub use upgrade::{accept, is_wanted};

use super::PIECE;
