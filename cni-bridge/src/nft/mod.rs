//! What the plugins have in the node's nftables, by netlink.

mod host_ports;
mod masquerade;

pub use host_ports::{ensure as open_ports, forget as close_ports, retain as retain_ports};
pub use masquerade::{ensure, forget};

const TABLE: &str = "keelson-cni";
