//! What a report says about each fault of a path.

use std::collections::BTreeSet;

use super::{Ends, Fault};
use crate::objects::listed;

impl Ends {
    fn receivers(&self) -> BTreeSet<&String> {
        self.paths.iter().map(|path| &path.to).collect()
    }

    fn phrase(&self) -> String {
        let (from, to) = (BTreeSet::from_iter(self.paths.iter().map(|path| &path.from)), self.receivers());
        if from.is_disjoint(&to) {
            format!("from {} to {}", listed(from), listed(to))
        } else if self.paths.iter().all(|path| path.from == self.node || path.to == self.node) {
            format!("between {} and {}", self.node, listed(from.union(&to).filter(|it| ***it != self.node)))
        } else {
            format!("among {}", listed(from.union(&to)))
        }
    }
}

impl Fault {
    /// `keelson doctor` knows these reasons by their prefix.
    fn parts(&self) -> (&'static str, &Ends) {
        match self {
            Fault::PortClosed { ends, .. } => ("PathPortClosed", ends),
            Fault::TunnelBlocked(ends) => ("PathTunnelBlocked", ends),
            Fault::RouteBlocked(ends) => ("PathRouteBlocked", ends),
            Fault::NotForwarded(ends) => ("PathNotForwarded", ends),
            Fault::NodeMtu { ends, .. } | Fault::PodMtu { ends, .. } => ("PathMtuTooSmall", ends),
            Fault::Loss { ends, .. } => ("PathLosesPackets", ends),
            Fault::Delay { ends, .. } => ("PathSlow", ends),
        }
    }

    pub fn reason(&self) -> &'static str {
        self.parts().0
    }

    /// Returns the node to blame. A store member without a node has its own name.
    pub fn node(&self) -> &str {
        &self.parts().1.node
    }

    pub fn touches(&self, node: &str) -> bool {
        self.parts().1.paths.iter().any(|path| path.from == node || path.to == node)
    }

    pub fn is_pod_network(&self) -> bool {
        !matches!(self, Fault::PortClosed { .. })
    }

    pub fn message(&self) -> String {
        let ends = self.parts().1.phrase();
        match self {
            Fault::PortClosed { ports, is_refused, .. } => {
                let outcome = if *is_refused { "are refused" } else { "get no response" };
                format!("connections {ends} on TCP port {} {outcome}", listed(ports.iter().map(with_purpose)))
            }
            Fault::TunnelBlocked(_) => format!("the pod network's tunnel (VXLAN, UDP port 4790) is blocked {ends}"),
            Fault::RouteBlocked(_) => format!("packets with pod addresses are dropped on the direct route {ends}"),
            Fault::NotForwarded(_) => format!("pod traffic {ends} arrives at the node, but is not forwarded"),
            Fault::NodeMtu { mtu, largest, .. } => {
                format!("packets over {largest} bytes are lost {ends}, although the nodes' MTU is {mtu}")
            }
            Fault::PodMtu { mtu, largest, .. } => {
                format!("pod packets over {largest} bytes are lost {ends}, although the pods' MTU is {mtu}")
            }
            Fault::Loss { percent, .. } => format!("the network {ends} loses packets: {percent} % of round trips fail"),
            Fault::Delay { milliseconds, .. } => {
                format!("the network {ends} is slow: a round trip takes {milliseconds} ms")
            }
        }
    }

    pub fn details(&self) -> Vec<String> {
        let tried = self.parts().1.paths.iter().map(|path| format!("{} to {} at {}", path.from, path.to, path.address));
        vec![format!("tried just now: {}", listed(BTreeSet::from_iter(tried)))]
    }

    pub fn next(&self) -> String {
        let (node, to) = (self.node(), listed(self.parts().1.receivers()));
        let open = |port| {
            format!(
                "open the port in the firewalls and security groups at both ends, first on {node}, such as with `sudo ufw allow from PEER to any port {port}`; `sudo nft list ruleset` shows a machine's rules"
            )
        };
        match self {
            Fault::PortClosed { ports, .. } => {
                let ports = Vec::from_iter(ports.iter().map(u32::to_string)).join(",");
                format!("run `sudo keelson status` on {to}; if all is running, {}", open(format!("{ports} proto tcp")))
            }
            Fault::TunnelBlocked(_) => open("4790 proto udp".to_owned()),
            Fault::RouteBlocked(_) => "check `ip route` and `sudo nft list ruleset` at both ends; if the network drops them, as clouds do, open UDP port 4790 and run `kubectl label nodes --all keelson.dev/tunnel=always`".to_owned(),
            Fault::NotForwarded(_) => format!("on {node}, remove the FORWARD rule that drops the pods' range: see `sudo nft list ruleset`, `sudo iptables -S FORWARD` and `sysctl -ar 'all.forwarding'`"),
            Fault::NodeMtu { largest, .. } => format!("repair the link, or run `sudo ip link set INTERFACE mtu {largest}` at both ends and create their pods again"),
            Fault::PodMtu { largest, .. } => format!("on each node, set `nodeagent: {{pod-mtu: {largest}}}` in /etc/keelson/config.yaml and run `sudo keelson up`; then create the pods again"),
            Fault::Loss { .. } | Fault::Delay { .. } => format!("check the link and its load at both ends, first on {node}: `ip -s link`, `tc -s qdisc`, `sudo nft list ruleset`"),
        }
    }
}

fn with_purpose(port: &u32) -> String {
    match port {
        2479 => format!("{port} (the store's peers)"),
        6443 => format!("{port} (the API server)"),
        10250 => format!("{port} (the node agent: logs, exec, metrics)"),
        _ => port.to_string(),
    }
}
