//! The node as the cluster sees it: its object, its Lease, its conditions, its part of the pod
//! network.

pub mod addresses;
pub mod capacity;
pub mod cni_config;
pub mod conditions;
pub mod forwarding;
pub mod heartbeat;
pub mod info;
pub mod lease;
pub mod object;
pub mod routes;
mod wanted_routes;
pub mod watch;

pub use nodeagent_host::machine::{pressure, readings as machine, thresholds};
