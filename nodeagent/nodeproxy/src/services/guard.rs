//! Which addresses and ports a Service may have beside its cluster IPs.
//!
//! Whoever writes a Service chooses its `externalIPs` and ports, and may be able to write its
//! status. Upstream translates whatever stands there (CVE-2020-8554). Here the addresses of
//! Services, of pods and of the nodes' own processes cannot be taken.
//!
//! The proxy decides this and not admission, which cannot know what listens on a node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::address_pools::{self, Pools};

use super::frontend::{Frontend, Protocol};
use super::host_ports::HostPort;
use super::nodes::Nodes;
use super::planner::Plan;
use crate::listeners::Listeners;
use crate::options::NodePortAddresses;

/// What the API tells of the cluster's own addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// The ranges of cluster IPs and of pods.
    pub ranges: BTreeSet<IpNet>,
    /// Their addresses are the Services' even while this node holds them.
    pub pools: Pools,
    /// This node's addresses in its status.
    pub own: BTreeSet<IpAddr>,
    pub host_ports: BTreeSet<HostPort>,
    /// The addresses of the API servers.
    machines: BTreeSet<IpAddr>,
    /// TCP ports of API servers, which stay theirs while they do not run.
    endpoints: BTreeSet<SocketAddr>,
}

impl Reserved {
    /// A slice of the Service `kubernetes`.
    pub fn add_api_servers(&mut self, slice: &EndpointSlice) {
        let addresses = slice
            .endpoints
            .iter()
            .flatten()
            .flat_map(|endpoint| &endpoint.addresses);
        for address in addresses
            .filter_map(|address| address.parse().ok())
            .chain(address_pools::api_address(slice))
        {
            self.machines.insert(address);
            let ports = slice
                .ports
                .iter()
                .flatten()
                .filter_map(|port| u16::try_from(port.port?).ok());
            self.endpoints
                .extend(ports.map(|port| SocketAddr::new(address, port)));
        }
    }
}

#[derive(Debug, Default)]
pub struct Guard {
    pub reserved: Reserved,
    pub nodes: Nodes,
    /// The addresses of this machine's interfaces.
    pub local: BTreeSet<IpAddr>,
    pub listeners: Listeners,
    pub node_ports: NodePortAddresses,
}

enum Verdict {
    Serve,
    /// Another machine has the address. Only that one knows its own ports, so the packets go there
    /// as they are.
    LeaveToOwner,
    Refuse(&'static str),
}

impl Guard {
    /// Returns the machine's addresses within `--nodeport-addresses`, if that has ranges. Those of
    /// the pod network and of the pools are not the machine's own.
    pub fn selected_addresses(&self) -> Option<Vec<IpAddr>> {
        if self.node_ports == NodePortAddresses::Primary {
            return None;
        }
        let is_selected = |address: &IpAddr| {
            let is_pooled = self.reserved.pools.contains(None, *address)
                && !self.reserved.own.contains(address);
            self.node_ports.contains(address) && !self.is_in_cluster(address) && !is_pooled
        };
        let all = self.local.iter().copied();
        let all = all.chain([NodePortAddresses::LOOPBACK]);
        Some(all.filter(is_selected).collect())
    }

    /// Returns true if the address lies in the range of the cluster's Services or pods.
    fn is_in_cluster(&self, address: &IpAddr) -> bool {
        let mut ranges = self.reserved.ranges.iter();
        ranges.any(|range| range.contains(address)) || self.nodes.has_pods_at(*address)
    }

    /// Takes from the plan what this node does not serve, and returns what its Service is to be
    /// told.
    pub fn filter(&self, namespace: &str, plan: &mut Plan) -> BTreeSet<String> {
        let mut rejections = BTreeSet::new();
        plan.routes.retain(|frontend, route| {
            match if route.cluster_ip {
                Verdict::Serve
            } else {
                self.verdict(namespace, frontend)
            } {
                Verdict::Serve => return true,
                Verdict::LeaveToOwner => {}
                // A pod in the node's network that listens on its Service's own port is reached all
                // the same.
                Verdict::Refuse(_)
                    if route
                        .endpoints()
                        .any(|endpoint| *endpoint == frontend.socket()) => {}
                Verdict::Refuse(why) => {
                    rejections.insert(format!("{frontend} is not served: {why}"));
                }
            }
            false
        });
        rejections
    }

    fn verdict(&self, namespace: &str, frontend: &Frontend) -> Verdict {
        let (address, reserved) = (&frontend.address, &self.reserved);
        let is_loopback =
            *address == NodePortAddresses::LOOPBACK && self.node_ports.contains(address);
        if !is_loopback && !super::endpoints::may_serve(address) {
            return Verdict::Refuse(
                "it is a loopback, link-local, multicast or unspecified address",
            );
        }
        if self.is_in_cluster(address) {
            return Verdict::Refuse(
                "the address lies in the range of the cluster's Services or pods",
            );
        }
        let socket = frontend.socket();
        if frontend.protocol == Protocol::Tcp
            && (reserved.endpoints.contains(&socket) || self.nodes.has_agent_at(socket))
        {
            return Verdict::Refuse("the cluster itself uses this port; choose another");
        }
        let is_of_machine = reserved.machines.contains(address) || self.nodes.has_address(*address);
        if reserved.pools.contains(None, *address)
            && !reserved.own.contains(address)
            && !is_of_machine
        {
            return Verdict::Serve;
        }
        if !is_loopback && !self.local.contains(address) && !reserved.own.contains(address) {
            return if is_of_machine {
                Verdict::LeaveToOwner
            } else {
                Verdict::Serve
            };
        }
        if reserved
            .host_ports
            .iter()
            .any(|own| own.covers(frontend) && own.namespace != namespace)
        {
            return Verdict::Refuse(
                "a pod of another namespace has this hostPort; choose another port",
            );
        }
        let mut bound = self
            .listeners
            .addresses(frontend.protocol.number(), frontend.port);
        match bound.any(|bound| bound.is_unspecified() || bound == *address) {
            true => Verdict::Refuse("a process of the node listens on this port; choose another"),
            false => Verdict::Serve,
        }
    }
}

/// For [`Guard::local`].
pub fn local_addresses() -> nix::Result<BTreeSet<IpAddr>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let four = address.as_sockaddr_in().map(|four| IpAddr::from(four.ip()));
        four.or_else(|| address.as_sockaddr_in6().map(|six| IpAddr::from(six.ip())))
    });
    // Each pod's link has a link-local address, which no Service can have.
    Ok(addresses.filter(super::endpoints::may_serve).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::{host_ports, planner};

    #[test]
    fn cve_2020_8554_a_service_captures_nothing_of_the_cluster() {
        let mut guard = Guard::default();
        guard.reserved.ranges.extend(
            ["10.96.0.0/16", "10.244.0.0/16"].map(|range| range.parse::<IpNet>().expect("one")),
        );
        guard.reserved.own.insert([192, 0, 2, 2].into());
        for address in ["192.0.2.2", "192.0.2.3"] {
            let node = json!({ "spec": { "podCIDRs": ["10.250.0.0/24"] }, "status": {
                "addresses": [{ "type": "InternalIP", "address": address }],
                "daemonEndpoints": { "kubeletEndpoint": { "Port": 10250 } } } });
            guard.nodes.set(
                &address.into(),
                Some(&serde_json::from_value(node).expect("a node")),
            );
        }
        let api = json!({ "addressType": "IPv4", "endpoints": [{ "addresses": ["192.0.2.1"] }], "ports": [{ "port": 6443 }] });
        guard
            .reserved
            .add_api_servers(&serde_json::from_value(api).expect("a slice"));
        guard.local.insert([198, 51, 100, 2].into());
        let bound = ["0.0.0.0:22", "127.0.0.1:80"]
            .map(|bound| (Protocol::Tcp.number(), bound.parse().expect("one")));
        guard.listeners.update(&bound, std::time::Instant::now());

        for (namespace, phase, port) in [
            ("other", "Running", 81),
            ("shop", "Running", 82),
            ("other", "Failed", 83),
        ] {
            let pod = json!({ "metadata": { "namespace": namespace }, "status": { "phase": phase, "podIP": "10.244.0.9" },
                "spec": { "containers": [{ "ports": [{ "containerPort": 1, "hostPort": port }] }] } });
            guard.reserved.host_ports.extend(
                serde_json::from_value::<host_ports::Pod>(pod)
                    .expect("a pod")
                    .host_ports,
            );
        }

        // Whether it is served, and whether the Service is told why not.
        let (served, refused, left) = ((true, false), (false, true), (false, false));
        for (address, port, wanted) in [
            ("10.96.0.1", 443, refused),
            ("10.96.0.10", 53, refused),
            ("10.244.1.7", 80, refused),
            ("10.250.0.7", 80, refused),
            ("127.0.0.1", 2379, refused),
            ("169.254.0.1", 80, refused),
            ("192.0.2.1", 6443, refused),
            ("192.0.2.1", 6444, left),
            ("192.0.2.2", 10250, refused),
            ("192.0.2.2", 22, refused),
            ("198.51.100.2", 22, refused),
            ("192.0.2.2", 80, served),
            ("192.0.2.2", 81, refused),
            ("192.0.2.2", 82, served),
            ("192.0.2.2", 83, served),
            ("203.0.113.9", 81, served),
            ("192.0.2.3", 10250, refused),
            ("192.0.2.3", 22, left),
            ("203.0.113.9", 22, served),
        ] {
            let spec = json!({ "type": "LoadBalancer", "clusterIP": "10.96.7.7", "ports": [{ "port": port }] });
            let mut by_spec = json!({ "spec": spec });
            by_spec["spec"]["externalIPs"] = json!([address]);
            let by_status = json!({ "spec": spec, "status": { "loadBalancer": { "ingress": [{ "ip": address }] } } });
            for service in [by_spec, by_status] {
                let service = serde_json::from_value(service).expect("a Service");
                let mut plan = planner::plan(&service, &[], &planner::Node::default());
                let is_told = !guard.filter("shop", &mut plan).is_empty();
                assert_eq!(
                    (plan.routes.len() == 2, is_told),
                    wanted,
                    "{address}:{port}"
                );
            }
        }
    }
}
