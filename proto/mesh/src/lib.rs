//! The encrypted network between nodes: what the tunnel process and the other components agree on.

#![forbid(unsafe_code)]

mod announcement;
pub mod carried;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

pub use announcement::{Announcement, PublicKey};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The kind of the tunnel process. As the first argument, it makes the agent's binary run that
/// process.
pub const PROCESS: &str = "tunnel";
/// The name of the WireGuard device, and of the nftables tables around it.
pub const DEVICE: &str = "keelson-wg";
/// The device of the unencrypted tunnel.
pub const VXLAN_DEVICE: &str = "keelson-vxlan";
/// With the value `always` on either of two nodes, they use VXLAN also on a shared link. That is
/// for a link that drops packets from addresses which it has not given out, as those of clouds do.
pub const TUNNEL_LABEL: &str = "keelson.dev/tunnel";
/// The prefix of the network links to a node's NFS servers. Each link has an address of the pod
/// network, and is not on the pods' bridge.
pub const SERVER_LINKS: &str = "keelson-s";
/// WireGuard's UDP port. It is the port that VXLAN has otherwise, so switching encryption on needs
/// no change to firewalls.
pub const PORT: u16 = 4790;
/// The TCP port on which servers relay WireGuard's packets.
pub const RELAY_PORT: u16 = 6447;
/// WireGuard adds this many bytes to a packet over IPv6, and 20 fewer over IPv4.
pub const OVERHEAD: u32 = 80;
pub const MAX_MTU: u32 = 1500 - OVERHEAD;
/// The smallest MTU for IPv6. The kernel disables IPv6 on an interface with less.
pub const MIN_IPV6_MTU: u32 = 1280;
/// The protocol number of the tunnel's routes. It is also the number of the tunnel's routing table,
/// and the priority of its rule.
pub const ROUTING_ID: u8 = 76;
/// A node publishes its public key and its endpoints in this annotation of its Node.
pub const ANNOTATION: &str = "keelson.dev/wireguard";

/// Returns the address that a node behind NAT has in the cluster.
///
/// It follows from the node's name, so every machine can check it, and no restore can give it out
/// twice. A join is rejected if two names collide. The IPv4 range is reserved for benchmarks (RFC
/// 2544), so neither home networks nor carriers use it.
pub fn overlay_address(node: &str, is_ipv6: bool) -> IpAddr {
    let digest = Sha256::digest(node);
    let (high, low) = (digest[0], digest[1] % 254 + 1);
    match is_ipv6 {
        false => Ipv4Addr::new(198, 19, high, low).into(),
        true => Ipv6Addr::new(
            0xfd6b,
            0x6565,
            0x6c73,
            0x6f6e,
            0,
            0,
            high.into(),
            low.into(),
        )
        .into(),
    }
}

pub fn is_overlay_address(node: &str, address: IpAddr) -> bool {
    address == overlay_address(node, address.is_ipv6())
}

/// Returns the address of a tunnel's device in its node's pod CIDR. No pod gets it. The first
/// address of an IPv6 subnet is the anycast address of its routers.
pub fn device_address(subnet: &IpNet) -> IpAddr {
    if subnet.addr().is_ipv4() {
        subnet.network()
    } else {
        subnet.broadcast()
    }
}

/// Returns the tunnel's directory, which is inside the agent's runtime directory.
pub fn directory(runtime_dir: &Path) -> PathBuf {
    runtime_dir.join(PROCESS)
}

/// How WireGuard's packets get to another node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Via {
    Direct(SocketAddr),
    /// The packets take the TCP connection to this node, which is a server or the destination
    /// itself.
    Relay(String),
}

/// The tunnel's state, in a file. The tunnel process writes the file once nothing can leave the
/// node unencrypted, and again whenever a path changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub in_kernel: bool,
    pub peers: BTreeMap<String, PeerReport>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerReport {
    /// The path to the peer, or `None` if the peer replies to no probe.
    pub via: Option<Via>,
    pub mtu: u32,
    pub has_handshake: bool,
    /// The peer has not replied at its own address, so the traffic for that address is dropped.
    pub lacks_proof: bool,
}

impl Report {
    pub fn file(runtime_dir: &Path) -> PathBuf {
        directory(runtime_dir).join("paths.json")
    }

    pub fn read(runtime_dir: &Path) -> Option<Report> {
        serde_json::from_slice(&std::fs::read(Report::file(runtime_dir)).ok()?).ok()
    }
}

impl PeerReport {
    pub fn works(&self) -> bool {
        self.via.is_some() && self.has_handshake
    }

    pub fn describe(&self, peer: &str) -> impl fmt::Display {
        fmt::from_fn(move |formatter| {
            match &self.via {
                None => return formatter.write_str("unreachable"),
                Some(Via::Direct(endpoint)) => {
                    write!(formatter, "direct to {endpoint}, MTU {}", self.mtu)?
                }
                Some(Via::Relay(relay)) if relay == peer => formatter.write_str("over TCP")?,
                Some(Via::Relay(relay)) => write!(formatter, "relayed by {relay}")?,
            }
            formatter.write_str(if self.lacks_proof { ", pods only" } else { "" })?;
            formatter.write_str(if self.has_handshake {
                ""
            } else {
                ", no handshake"
            })
        })
    }
}

#[cfg(test)]
mod tests {
    /// Certificates and the settings of machines have these addresses.
    #[test]
    fn the_overlay_addresses_of_a_name_never_change() {
        let addresses =
            [false, true].map(|is_ipv6| super::overlay_address("abc", is_ipv6).to_string());
        assert_eq!(addresses, ["198.19.186.121", "fd6b:6565:6c73:6f6e::ba:79"]);
    }
}
