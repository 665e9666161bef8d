//! What controllers read out of a node: is it ready, where is it, which taints does it have.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
pub use keelson_client::nodes::{condition, is_ready};
use keelson_formats::family::Family;

use crate::objects::meta;

pub const ZONE: &str = "topology.kubernetes.io/zone";
/// An administrator's word that the machine is off (KEP-2268).
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub fn zone(node: &Node) -> Option<&str> {
    meta::label(&node.metadata, ZONE).filter(|zone| !zone.is_empty())
}

/// Returns the address at which clients outside the cluster reach the node: its external one, or
/// else its own. That of a node behind NAT exists only inside the encrypted network.
pub(crate) fn address_for_clients(node: &Node, family: Family) -> Option<IpAddr> {
    let listed = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    let external = listed
        .filter(|entry| entry.type_ == "ExternalIP")
        .filter_map(|entry| entry.address.parse().ok());
    let own = keelson_client::cloud::node_ips(node).into_iter();
    let own = own
        .filter(|address| !keelson_mesh::is_overlay_address(meta::name(&node.metadata), *address));
    external
        .chain(own)
        .find(|address| Family::of(*address) == family)
}

pub fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == OUT_OF_SERVICE)
}
