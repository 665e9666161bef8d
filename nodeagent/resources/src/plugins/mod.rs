//! gRPC over sockets in the file system, as CSI drivers, device plugins and DRA drivers speak it
//! with the kubelet.

mod authority;
pub mod client;
pub mod registry;
pub mod server;
