//! Each fault has a healthy twin: probes that look much the same, and are no fault.

use keelson_grpc::paths::{Layer, Path};

use crate::paths::{Fault, Survey};
use crate::why::prelude::{Locate, PathCause, Ref};

/// Returns the reason and message of each fault among three nodes, after `change` has edited the
/// results of healthy probes.
fn found(change: impl Fn(&mut Path)) -> Vec<String> {
    let mut paths = Vec::new();
    for (from, to) in [
        ("a", "b"),
        ("a", "c"),
        ("b", "a"),
        ("b", "c"),
        ("c", "a"),
        ("c", "b"),
    ] {
        for layer in [Layer::Port, Layer::Node, Layer::Route, Layer::Pod] {
            let mut path = Path {
                from: from.into(),
                to: to.into(),
                layer: layer.into(),
                ..Path::default()
            };
            (path.port, path.sent, path.received, path.mtu, path.largest) =
                (2479, 100, 100, 1500, 1500);
            change(&mut path);
            paths.push(path);
        }
    }
    let describe = |fault: Fault| {
        let problem = PathCause::from(fault.clone()).at(Ref::new("Node", "", &fault.node));
        format!(
            "{} {}: {}",
            problem.cause.reason(),
            fault.node,
            problem.message()
        )
    };
    Survey::of(&paths)
        .faults
        .into_iter()
        .map(describe)
        .collect()
}

/// Changes only the paths from and to the node b, on these layers.
fn at_b(layers: &[Layer], change: impl Fn(&mut Path)) -> Vec<String> {
    found(|path| {
        if layers.contains(&path.layer()) && (path.from == "b" || path.to == "b") {
            change(path);
        }
    })
}

fn silence_towards_b(path: &mut Path) {
    path.received = if path.to == "b" { 0 } else { path.sent };
}

const PODS: &[Layer] = &[Layer::Route, Layer::Pod];
const ECHOES: &[Layer] = &[Layer::Node, Layer::Route, Layer::Pod];
const HEALTHY: [&str; 0] = [];

#[test]
fn a_new_cause_gets_a_test_in_this_file_or_a_case_of_nodes() {
    assert_eq!(PathCause::VARIANTS.len(), 14);
}

#[test]
fn a_port_that_is_closed_to_all_peers_is_one_fault() {
    let expected = "PathPortClosed b: connections from a, c to b on TCP port 2479 (the store's peers) get no response";
    assert_eq!(at_b(&[Layer::Port], silence_towards_b), [expected]);
    assert_eq!(found(|_| {}), HEALTHY);
}

#[test]
fn a_tunnel_or_route_is_blocked_towards_the_node_that_saw_no_probe() {
    for (is_tunnel, expected) in [
        (
            true,
            "PathTunnelBlocked b: the pod network's tunnel (VXLAN, UDP port 4790) is blocked from a, c to b",
        ),
        (
            false,
            "PathRouteBlocked b: packets with pod addresses are dropped on the direct route from a, c to b",
        ),
    ] {
        let blocked = |it: &mut Path| {
            (it.is_tunnel, it.received, it.saw_no_probe) = (is_tunnel, 0, it.from == "b")
        };
        assert_eq!(at_b(PODS, blocked), [expected]);
        // A host that drops all ICMP offers no pods, but sees the probes arrive.
        let ignores_icmp = |it: &mut Path| {
            (it.is_tunnel, it.received, it.sent) = (
                is_tunnel,
                0,
                (it.layer() != Layer::Pod || it.to != "b").into(),
            );
        };
        assert_eq!(at_b(ECHOES, ignores_icmp), HEALTHY);
    }
}

#[test]
fn an_encrypted_path_is_a_fault_when_it_is_silent_and_not_when_it_is_relayed() {
    let relayed = |it: &mut Path| (it.is_tunnel, it.wireguard) = (true, "relayed by a".to_owned());
    assert_eq!(at_b(PODS, relayed), HEALTHY);
    let silent = |it: &mut Path| {
        relayed(it);
        (it.received, it.saw_no_probe) = (0, it.from == "b");
    };
    let expected = "PathTunnelBlocked b: the encrypted network (WireGuard, UDP port 4790) carries nothing from a, c to b";
    assert_eq!(at_b(PODS, silent), [expected]);
}

#[test]
fn a_node_that_its_peers_do_not_know_yet_is_no_fault() {
    let unknown = |it: &mut Path| {
        (it.sent, it.received, it.saw_no_probe) = ((it.from == "b").into(), 0, true)
    };
    assert_eq!(at_b(PODS, unknown), HEALTHY);
}

#[test]
fn a_fault_between_all_nodes_is_one() {
    let expected = "PathSlow c: the network among a, b, c is slow: a round trip takes 500 ms";
    assert_eq!(found(|path| path.milliseconds = 500), [expected]);
}

#[test]
fn silent_pods_behind_a_node_that_replies_are_not_forwarded_to() {
    let expected =
        "PathNotForwarded b: pod traffic from a, c to b arrives at the node, but is not forwarded";
    assert_eq!(at_b(&[Layer::Pod], silence_towards_b), [expected]);
    assert_eq!(
        at_b(&[Layer::Node, Layer::Route], silence_towards_b),
        HEALTHY
    );
}

#[test]
fn the_mtu_is_the_pods_unless_the_nodes_lose_large_packets_too() {
    for (layers, packets, whose) in [
        (PODS, "pod packets", "pods'"),
        (ECHOES, "packets", "nodes'"),
    ] {
        let lost = format!(
            "{packets} over 1400 bytes are lost between b and a, c, although the {whose} MTU is 1500"
        );
        assert_eq!(
            at_b(layers, |path| path.largest = 1400),
            [format!("PathMtuTooSmall b: {lost}")]
        );
        assert_eq!(
            at_b(layers, |path| (path.largest, path.mtu) = (1400, 1400)),
            HEALTHY
        );
    }
}

#[test]
fn heavy_loss_is_neither_a_closed_port_nor_an_mtu() {
    let lossy = |it: &mut Path| {
        (it.received, it.largest) = (if it.layer() == Layer::Port { 0 } else { 60 }, 900)
    };
    let expected = "PathLosesPackets b: the network between b and a, c loses packets: 40 % of round trips fail";
    assert_eq!(at_b(&[ECHOES, &[Layer::Port]].concat(), lossy), [expected]);
    assert_eq!(at_b(ECHOES, |path| path.received = 98), HEALTHY);
    assert_eq!(
        at_b(&[Layer::Node, Layer::Route], lossy),
        HEALTHY,
        "the host only limits the rate of ICMP"
    );
}

#[test]
fn late_replies_are_delay_and_not_loss() {
    let expected = "PathSlow b: the network between b and a, c is slow: a round trip takes 900 ms";
    assert_eq!(
        at_b(ECHOES, |path| (path.milliseconds, path.received) =
            (900, 70)),
        [expected]
    );
    assert_eq!(at_b(ECHOES, |path| path.milliseconds = 120), HEALTHY);
}
