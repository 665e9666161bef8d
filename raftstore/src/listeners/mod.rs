//! The listeners of a member: etcd's v3 API and the pipeline for clients, the raft transport for
//! the other members.

mod cluster;
mod connection;
mod entrance;
mod guests;
mod keep_alive;
mod kv;
mod lease;
mod listen;
mod maintenance;
mod paths;
mod pipeline;
mod requests;
mod services;
mod serving;
mod socket;
mod watch;

pub use entrance::Entrance;
pub use guests::Guests;
pub use listen::{Endpoint, EndpointTls, listen};
pub use requests::Requests;
pub use services::Services;
pub use serving::Handler;
pub use socket::ListenAddress;
