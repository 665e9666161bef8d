//! NetworkPolicies, enforced on this node for its own pods.
//!
//! [`planner`] says what is to hold, [`kernel`] writes it, [`gate`] lets pods start when it does,
//! and [`enforcer`] moves the three by what the API server shows.

mod bridge_ports;
mod cluster;
mod enforcer;
mod frame;
mod gate;
mod gateways;
mod kernel;
mod members;
mod planner;
mod pod;
mod policy;
mod ruleset;
mod translate;

pub use enforcer::enforce;
pub use frame::DROPPED;
pub use gate::pass_all;
pub use gateways::MARK as GATEWAY_MARK;
pub use kernel::{exists, tables_of};

pub const TABLES: [&str; 4] = [
    kernel::TABLE,
    kernel::BRIDGE_TABLE_OF_IPV6,
    kernel::INTERIM_TABLE,
    bridge_ports::TABLE,
];
