//! Connections to a port of a node itself, which pass the INPUT rules of that machine's firewall.

use keelson_objects::keys::CLOSED_HOST_PORTS;
use serde::Deserialize;

use crate::why::prelude::*;

#[derive(Deserialize)]
struct ClosedPorts {
    firewall: String,
    protocol: String,
    /// Each range has its first and its last port.
    ranges: Vec<(i64, i64)>,
    /// The command that opens one of the ports, with `PORT` in place of its number.
    command: String,
}

fn closing(node: &Node, protocol: &str, port: i64) -> Option<ClosedPorts> {
    let all: Vec<ClosedPorts> = serde_json::from_str(node.annotation(CLOSED_HOST_PORTS)?).ok()?;
    let has_port = |ports: &ClosedPorts| {
        ports
            .ranges
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&port))
    };
    all.into_iter()
        .find(|ports| ports.protocol == protocol && has_port(ports))
}

/// Notes the nodes that do not open a port of the gateway to everybody. It is no cause, since the
/// clients' network may have a rule.
pub fn note_gateway_port(inquiry: &Inquiry, port: i64) {
    let mut entries = inquiry.entries_if_allowed(NODES, "");
    entries.retain(|node| mentions(node, CLOSED_HOST_PORTS));
    let closed = Node::each(entries).filter(|node| closing(node, "TCP", port).is_some());
    if let Some(nodes) = List::if_any(closed.map(|node| node.to_ref())) {
        inquiry.note(format!(
            "The firewall of {nodes} closes TCP port {port} to the pods' addresses. Clients reach the gateway there only if a rule \
             allows theirs."
        ));
    }
}

/// Finds the firewall that rejects a flow from `client` to a `server` with `hostNetwork`.
pub fn check(inquiry: &Inquiry, client: &Pod, server: &Pod, flow: Flow) -> Option<Problem> {
    let node: Node = server
        .spec
        .host_network
        .then(|| inquiry.find("", &server.spec.node_name))??;
    let closed = closing(&node, &flow.protocol, flow.port)?;
    if client.spec.node_name != node.name {
        inquiry.note(
            "A pod with hostNetwork on another node is behind that machine's firewall, which has to allow the address of the \
             client's node.",
        );
        return None;
    }
    // The node's own connections come by the loopback interface.
    if client.spec.host_network {
        return None;
    }
    let command = closed
        .command
        .replace(" PORT ", &format!(" {} ", flow.port));
    let key = format!("{} {} {}", node.name, flow.protocol, flow.port);
    Some(
        HostPortClosed(closed.firewall, flow, command)
            .of(&node)
            .shared(key),
    )
}
