//! What a node has of [shared volumes](keelson_volumes::sharing): the servers of its own, and the
//! mounts for its pods.
//!
//! Both are the kernel's, and are recorded in the runtime directory. So they outlive the agent, and
//! their records end with them at a reboot. Pods on a volume's own node mount it too, because a
//! `flock` on the directory itself would not exclude one through NFS.

mod filter;
mod mounts;
mod servers;

use std::net::IpAddr;

use ipnet::IpNet;
pub use mounts::{Mount, Mounts};
pub use servers::{Record, Servers};

/// The subdirectory of the runtime directory. `keelson down` knows it too.
const DIRECTORY: &str = "nfs";

/// Returns the address under which a node with these pod subnets talks to a server of this family.
/// It is the gateway of the node's pods.
pub fn client_address(subnets: &[IpNet], is_ipv6: bool) -> Option<IpAddr> {
    subnets
        .iter()
        .find(|subnet| subnet.addr().is_ipv6() == is_ipv6)?
        .hosts()
        .nth(usize::from(is_ipv6))
}

#[test]
fn a_client_has_its_gateways_address_in_the_servers_family() {
    let subnets = ["10.244.3.0/24", "fd00:3::/64"].map(|text| text.parse().expect("a subnet"));
    assert_eq!(client_address(&subnets, false), "10.244.3.1".parse().ok());
    assert_eq!(client_address(&subnets, true), "fd00:3::1".parse().ok());
    assert_eq!(client_address(&subnets[..1], true), None);
}
