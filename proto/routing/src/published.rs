//! What the controller and the gateways tell each other.
//!
//! A node may not read the Secrets of tenants. The controller copies the keys that are in use into
//! Secrets of `kube-system` with the label [`LABEL`], and the node authorizer lets nodes watch
//! those. One of them holds the [`State`]. It exists only while there is something to serve, so a
//! gateway with nothing to do has that one watch. Gateways report their ports on their Nodes.
//!
//! Releases run side by side during an upgrade: fields may be added, and none may change its
//! meaning.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use keelson_objects::keys;
use serde::{Deserialize, Serialize};

use crate::meta::annotation;
use crate::transport::{ListenerPort, Transport};

pub const NAMESPACE: &str = "kube-system";
/// On all that the controller keeps in [`NAMESPACE`].
pub const LABEL: &str = keys::GATEWAY;
/// On a copy: the `namespace/name` of its original.
pub const SOURCE: &str = keys::SOURCE;
pub const STATE_SECRET: &str = "keelson-gateway";
pub const STATE_KEY: &str = "state.json";
/// On a Node: its [`Ports`] as JSON.
pub const PORTS: &str = keys::GATEWAY_PORTS;
/// Begins the state of a port that the gateway has not opened because something else on the node
/// has it.
pub const LEFT_TO: &str = "it is left to";
/// Like [`PORTS`], for UDP.
pub const UDP_PORTS: &str = "keelson.dev/gateway-udp-ports";
/// A key beside [`STATE_KEY`], without which a gateway of 0.7.0 watches only a part of the
/// resources.
pub const ALL_RESOURCES_KEY: &str = "all-resources";
pub const OPEN: &str = "Open";

/// The version in which each resource of Gateway API is read.
pub type Versions = BTreeMap<String, String>;
/// [`OPEN`], or why the port is not.
pub type Ports = BTreeMap<u16, String>;
/// The same for TCP and UDP.
pub type AllPorts = BTreeMap<ListenerPort, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// Empty while there is no Gateway to serve.
    pub versions: Versions,
    /// The owner of each host that several namespaces claim.
    pub owners: BTreeMap<String, String>,
    /// The responses to ACME's HTTP-01 challenges, by their tokens.
    pub challenges: BTreeMap<String, String>,
}

fn annotated_ports(node: &Node, key: &str) -> Ports {
    annotation(&node.metadata, key)
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}

pub fn all_ports_of(node: &Node) -> AllPorts {
    let of = |transport, key| {
        annotated_ports(node, key)
            .into_iter()
            .map(move |(port, state)| ((transport, port), state))
    };
    of(Transport::Tcp, PORTS)
        .chain(of(Transport::Udp, UDP_PORTS))
        .collect()
}

/// Returns the name of the Service that gives a Gateway an address of its own.
pub fn service_name(gateway_uid: &str) -> String {
    format!("gateway-{gateway_uid}")
}
