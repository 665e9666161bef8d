//! The causes in the network between machines. `keelson doctor` knows their reasons by the prefix.

use std::collections::BTreeSet;

use keelson_questions::findings::{OPEN_TUNNEL, SEE_TUNNEL};

use super::words::List;
use crate::objects::Ref;
use crate::paths::{Fault, Symptom, is_in_tunnel};

const CHECK_LINK: &str = "`ip -s link`, `tc -s qdisc`, `sudo nft list ruleset`";
const CHECK_ROUTES: &str =
    "`ip route get ADDRESS` and `ip rule` show whether a VPN or another route takes them";

causes! {
    enum PathCause in Path about this [NoUndo];

    PathPortClosed(ends: Fault, ports: BTreeSet<u32>) [Symptom]: ("{}", closed(ends, ports)),
        ("run `sudo keelson status` on {}, which shows whether its processes run; `sudo nft list ruleset` shows its firewall, and \
          `ip neigh` on a peer whether another device has its address", List::from_iter(ends.receivers()));
    PortFiltered(ends: Fault, ports: BTreeSet<u32>) as PathPortClosed: ("{}", closed(ends, ports)),
        ("that address replies to echoes, so if `ip neigh` shows that no other device has it, {}",
            open(this, &Vec::from_iter(ports.iter().map(u32::to_string)).join(","), "tcp"));
    PathTunnelBlocked(ends: Fault): "the pod network's tunnel (VXLAN, UDP port 4790) is blocked {ends}",
        ("{}; {CHECK_ROUTES}", open(this, "4790", "udp"));
    WireGuardBlocked(ends: Fault) as PathTunnelBlocked [Symptom]:
        "the encrypted network (WireGuard, UDP port 4790) carries nothing {ends}",
        "see `sudo keelson status`, `sudo keelson logs tunnel` and `sudo nft list ruleset` at both ends";
    NoTunnelPath(ends: Fault) as PathTunnelBlocked:
        "the tunnel (WireGuard) finds no path {ends}, neither directly nor through a relay", "{OPEN_TUNNEL}";
    SilentPeer(ends: Fault) as PathTunnelBlocked [Symptom]:
        ("the tunnel (WireGuard) finds no path {ends}, and nothing else was heard of {}", List::from_iter(ends.receivers())),
        "see whether that machine is on and connected; if so, `sudo keelson status` there shows its tunnel";
    NoHandshake(ends: Fault) as PathTunnelBlocked [Symptom]: "the tunnel (WireGuard) has a path {ends}, and no handshake", "{SEE_TUNNEL}";
    NoKey(ends: Fault) as PathTunnelBlocked [Symptom]:
        ("the pod network is encrypted at one end only {ends}: there is no WireGuard key of {}", List::from_iter(ends.receivers())),
        "see in `sudo keelson status` at both ends which of them has not followed the cluster's setting";
    PathRouteBlocked(ends: Fault): "packets with pod addresses are dropped on the direct route {ends}",
        "at both ends, {CHECK_ROUTES}, and `sudo nft list ruleset` shows the firewall; if the network drops them, as clouds do, \
         open UDP port 4790 and run `kubectl label nodes --all keelson.dev/tunnel=always`";
    PathNotForwarded(ends: Fault): "pod traffic {ends} arrives at the node, but is not forwarded",
        ("on {}, remove the FORWARD rule that drops the pods' range: see `sudo nft list ruleset`, `sudo iptables -S FORWARD` and \
          `sysctl -ar 'all.forwarding'`; {CHECK_ROUTES}", this.name);
    NodeMtu(ends: Fault, largest: u32, mtu: u32) as PathMtuTooSmall:
        "packets over {largest} bytes are lost {ends}, although the nodes' MTU is {mtu}",
        "repair the link, or run `sudo ip link set INTERFACE mtu {largest}` at both ends and create their pods again";
    PodMtu(ends: Fault, largest: u32, mtu: u32) as PathMtuTooSmall:
        "pod packets over {largest} bytes are lost {ends}, although the pods' MTU is {mtu}",
        "on each node, set `nodeagent: {{pod-mtu: {largest}}}` in /etc/keelson/config.yaml and run `sudo keelson up`; \
         then create the pods again";
    PathLosesPackets(ends: Fault): ("the network {ends} loses packets: {} % of round trips fail", ends.loss_percent()),
        ("check the link and its load at both ends, first on {}: {CHECK_LINK}", this.name);
    PathSlow(ends: Fault, milliseconds: u32): "the network {ends} is slow: a round trip takes {milliseconds} ms",
        ("check the link and its load at both ends, first on {}: {CHECK_LINK}", this.name);
}

impl From<Fault> for PathCause {
    fn from(fault: Fault) -> PathCause {
        let (largest, mtu) = fault
            .paths
            .iter()
            .map(|path| (path.largest, path.mtu))
            .min()
            .unwrap_or_default();
        let milliseconds = fault
            .paths
            .iter()
            .map(|path| path.milliseconds)
            .max()
            .unwrap_or_default();
        match fault.symptom.clone() {
            Symptom::Closed(ports) => Self::PathPortClosed(fault, ports),
            Symptom::Filtered(ports) => Self::PortFiltered(fault, ports),
            Symptom::NoKey => Self::NoKey(fault),
            Symptom::NoTunnelPath => Self::NoTunnelPath(fault),
            Symptom::SilentPeer => Self::SilentPeer(fault),
            Symptom::NoHandshake => Self::NoHandshake(fault),
            Symptom::TunnelBlocked if fault.paths.iter().any(is_in_tunnel) => {
                Self::WireGuardBlocked(fault)
            }
            Symptom::TunnelBlocked => Self::PathTunnelBlocked(fault),
            Symptom::RouteBlocked => Self::PathRouteBlocked(fault),
            Symptom::NotForwarded => Self::PathNotForwarded(fault),
            Symptom::NodeMtu => Self::NodeMtu(fault, largest, mtu),
            Symptom::PodMtu => Self::PodMtu(fault, largest, mtu),
            Symptom::Loss => Self::PathLosesPackets(fault),
            Symptom::Delay => Self::PathSlow(fault, milliseconds),
        }
    }
}

fn closed(ends: &Fault, ports: &BTreeSet<u32>) -> String {
    let outcome = if ends.paths.iter().all(|path| path.is_refused) {
        "are refused"
    } else {
        "get no response"
    };
    format!(
        "connections {ends} on TCP port {} {outcome}",
        List::from_iter(ports.iter().map(with_purpose))
    )
}

fn open(Ref { name, .. }: &Ref, ports: &str, protocol: &str) -> String {
    format!(
        "open the port in the firewalls and security groups at both ends, first on {name}, such as with \
         `sudo ufw allow from PEER to any port {ports} proto {protocol}`; `sudo nft list ruleset` shows a machine's rules"
    )
}

fn with_purpose(port: &u32) -> String {
    match port {
        2479 => format!("{port} (the store's peers)"),
        6443 => format!("{port} (the API server)"),
        10250 => format!("{port} (the node agent: logs, exec, metrics)"),
        _ => port.to_string(),
    }
}
