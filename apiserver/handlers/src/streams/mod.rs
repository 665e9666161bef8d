//! What a client streams with a container: logs, exec, attach and port-forward, all relayed to the
//! agent of the pod's node over its gRPC listener.
//!
//! Nothing is buffered beyond a few messages in each direction: a slow side slows the other down.

mod channels;
mod container;
mod forwarder;
pub mod link;
mod log;
mod messages;
mod portforward;
mod query;
mod remote;
mod session;
mod spdy;
mod target;
pub mod websocket;

pub use log::Log;
pub use portforward::PortForward;
pub use remote::{Attach, Exec};
pub use spdy::is_wanted as wants_spdy;

/// The subresources of a pod that take over their connection.
pub const SESSIONS: [&str; 3] = ["attach", "exec", "portforward"];

/// Messages under way in one direction of one stream.
const IN_FLIGHT: usize = 4;
/// What a client sends is cut into pieces of this size, since queues count messages. A multiple of
/// four, so that base64 stays whole.
const PIECE: usize = 32 << 10;
