//! What a Service holds that no other may have: addresses in the cluster, and ports on every node.

use std::net::IpAddr;

use apiserver_validation::fields::Fields;
use serde_json::Value;

/// Whether services of this type have an address in the cluster.
pub fn has_cluster_ip(spec: &Value) -> bool {
    matches!(spec.text("type"), "ClusterIP" | "NodePort" | "LoadBalancer")
}

pub fn is_headless(spec: &Value) -> bool {
    matches!(spec.items("clusterIPs"), [only] if only == "None")
}

/// Whether services of this type may have ports on every node.
pub fn has_node_ports(spec: &Value) -> bool {
    matches!(spec.text("type"), "NodePort" | "LoadBalancer")
}

/// Whether it is given those that it does not name.
pub fn gets_node_ports(spec: &Value) -> bool {
    match spec.text("type") {
        "LoadBalancer" => spec.flag("allocateLoadBalancerNodePorts").unwrap_or(true),
        kind => kind == "NodePort",
    }
}

#[derive(Debug, Default, Clone, PartialEq)]
pub struct Held {
    pub addresses: Vec<String>,
    pub ports: Vec<i64>,
}

impl Held {
    pub fn of(service: &Value) -> Held {
        let spec = service.sub("spec");
        let mut held = Held::default();
        if has_cluster_ip(spec) && !is_headless(spec) {
            // An IPv6 address has many spellings, and one claim.
            let canonical = |text: &str| {
                text.parse()
                    .map_or_else(|_| text.to_owned(), |ip: IpAddr| ip.to_string())
            };
            held.addresses
                .extend(spec.strings("clusterIPs").map(canonical));
        }
        if has_node_ports(spec) {
            // one port number may serve two protocols of one service
            for port in spec
                .items("ports")
                .iter()
                .filter_map(|port| port.int("nodePort"))
                .filter(|port| *port > 0)
            {
                if !held.ports.contains(&port) {
                    held.ports.push(port);
                }
            }
            held.ports
                .extend(spec.int("healthCheckNodePort").filter(|port| *port > 0));
        }
        held
    }
}
