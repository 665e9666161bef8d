//! Real connections through the addresses of Services, in namespaces of the test's own. Needs root,
//! `ip` and `nft`. Each address stands for its twin too.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use keelson_nftables::dump;

use super::*;
use crate::saved_ruleset;
use crate::services::frontend::Target;
use crate::twins::{Twins as _, in_both_families};

mod network;
mod sctp;

use network::{Host, Network, ask, connect, quick};

const WEB: &str = "10.96.0.1:80";
const NODE_PORT: &str = "172.30.0.2:30080";

fn frontend(ip: IpVersion, address: &str) -> Frontend {
    let address = ip.socket(address);
    Frontend {
        address: address.ip(),
        protocol: Protocol::Tcp,
        port: address.port(),
    }
}

/// To the pods with these numbers.
fn pods(ip: IpVersion, numbers: &[u8]) -> Target {
    Target::Endpoints(
        numbers
            .iter()
            .map(|number| ip.socket(&format!("10.244.0.{number}:8080")))
            .collect(),
    )
}

fn route(target: Target) -> Route {
    let local = target.endpoints().iter().map(SocketAddr::ip).collect();
    let serving = target.endpoints().to_vec();
    Route {
        target,
        outside: None,
        affinity: None,
        sources: None,
        cluster_ip: true,
        local,
        serving,
    }
}

fn open(ip: IpVersion) -> Tables {
    Tables::open(vec![ip.network("10.244.0.0/16")]).expect("tables")
}

fn serve(ip: IpVersion, network: &Network, routes: &[(&str, Route)]) -> Tables {
    let all = routes
        .iter()
        .map(|(address, route)| (frontend(ip, address), route.clone()))
        .collect();
    network.node.run(move || {
        let mut tables = open(ip);
        tables.apply(Work::All(all)).expect("written");
        tables
    })
}

fn services_are_reached_from_everywhere(ip: IpVersion) {
    for bridged_packets_are_seen in [true, false] {
        let network = Network::new(bridged_packets_are_seen);
        let none = Route {
            cluster_ip: false,
            ..route(Target::Refuse)
        };
        let local = Route {
            outside: Some(pods(ip, &[6])),
            cluster_ip: false,
            ..route(pods(ip, &[5, 6]))
        };
        let gone = Route {
            outside: Some(Target::Drop),
            cluster_ip: false,
            ..route(pods(ip, &[5]))
        };
        let _tables = serve(
            ip,
            &network,
            &[
                ("10.96.0.1:80", route(pods(ip, &[5]))),
                ("10.96.0.2:80", route(Target::Refuse)),
                (
                    NODE_PORT,
                    Route {
                        cluster_ip: false,
                        ..route(pods(ip, &[5]))
                    },
                ),
                ("172.30.0.2:30081", none),
                ("172.30.0.2:30082", local),
                ("172.30.0.2:30083", gone),
            ],
        );
        let (a, b, node, outside) = (&network.a, &network.b, &network.node, &network.outside);
        let refused = Err(ErrorKind::ConnectionRefused);
        let table = [
            (b, "10.96.0.1:80", Ok("a answers 10.244.0.6")),
            // A pod that is its own Service's client sees the node.
            (a, "10.96.0.1:80", Ok("a answers 10.244.0.1")),
            (node, "10.96.0.1:80", Ok("a answers 10.244.0.1")),
            (outside, "10.96.0.1:80", Ok("a answers 10.244.0.1")),
            (b, "10.96.0.1:81", refused),
            (b, "10.96.0.2:80", refused),
            (node, "10.96.0.2:80", refused),
            (b, NODE_PORT, Ok("a answers 10.244.0.6")),
            (node, NODE_PORT, Ok("a answers 10.244.0.1")),
            (outside, NODE_PORT, Ok("a answers 10.244.0.1")),
            (outside, "172.30.0.2:30081", refused),
            (outside, "172.30.0.2:30082", Ok("b answers 172.30.0.1")),
            (outside, "172.30.0.2:30083", Err(ErrorKind::TimedOut)),
            (b, "172.30.0.2:30083", Ok("a answers 10.244.0.6")),
            // Without a Service in between.
            (b, "10.244.0.5:8080", Ok("a answers 10.244.0.6")),
        ];
        for (from, to, expected) in table {
            let silent = expected == Err(ErrorKind::TimedOut);
            let response = from.run(move || {
                if silent {
                    quick(ip, to)
                } else {
                    connect(ip, to)
                }
            });
            let response = response.as_deref().map_err(|error| error.kind());
            assert_eq!(
                response, expected,
                "{} to {to}, {bridged_packets_are_seen}",
                from.name
            );
        }
    }
}

fn what_is_for_no_service_does_not_leave_the_node(ip: IpVersion) {
    let network = Network::new(true);
    // At the way out of the node, somebody has an address that could be a Service's; the node has
    // that of the cluster's DNS.
    network.outside.add_address("10.96.7.7/32", "lo");
    network.outside.serve();
    network.node.add_address("10.96.0.10/32", "lo");
    let ask = |from: &Host| {
        from.run(move || quick(ip, "10.96.7.7:8080"))
            .map_err(|error| error.kind())
    };
    assert_eq!(ask(&network.b), Ok("outside answers 10.244.0.6".to_owned()));
    assert_eq!(
        ask(&network.node),
        Ok("outside answers 172.30.0.2".to_owned())
    );
    network.node.run(move || {
        let mut tables = open(ip);
        tables.set_ranges(&BTreeSet::from([ip.network("10.96.0.0/16")]));
        tables
            .apply(Work::All(vec![(frontend(ip, WEB), route(pods(ip, &[5])))]))
            .expect("written");
    });
    for from in [&network.a, &network.b, &network.node] {
        assert_eq!(ask(from), Err(ErrorKind::TimedOut), "{}", from.name);
        assert!(
            from.run(move || connect(ip, WEB)).is_ok(),
            "{} reaches a Service",
            from.name
        );
        let own = from
            .run(move || connect(ip, "10.96.0.10:53"))
            .map_err(|error| error.kind());
        assert_eq!(own, Err(ErrorKind::ConnectionRefused), "{}", from.name);
    }
}

fn only_those_who_may_reach_a_guarded_address(ip: IpVersion) {
    let network = Network::new(true);
    let guarded = |source: &str| Route {
        sources: Some(vec![ip.network(source)]),
        ..route(pods(ip, &[5]))
    };
    let _tables = serve(
        ip,
        &network,
        &[
            (WEB, guarded("10.0.0.0/8")),
            ("10.96.0.1:81", guarded("172.30.0.1/32")),
        ],
    );
    assert_eq!(
        network.b.run(move || connect(ip, WEB)).expect("allowed"),
        "a answers 10.244.0.6"
    );
    assert_eq!(
        network
            .outside
            .run(move || quick(ip, WEB))
            .expect_err("dropped")
            .kind(),
        ErrorKind::TimedOut
    );
    assert_eq!(
        network
            .outside
            .run(move || connect(ip, "10.96.0.1:81"))
            .expect("allowed"),
        "a answers 10.244.0.1"
    );
    assert_eq!(
        network
            .b
            .run(move || quick(ip, "10.96.0.1:81"))
            .expect_err("dropped")
            .kind(),
        ErrorKind::TimedOut
    );
}

fn clients_stay_with_their_endpoint_while_it_is_there(ip: IpVersion) {
    let network = Network::new(true);
    let sticky = |numbers: &[u8]| Route {
        affinity: Some(600),
        ..route(pods(ip, numbers))
    };
    let mut tables = serve(ip, &network, &[(WEB, sticky(&[5, 6]))]);
    let ask = || {
        network
            .outside
            .run(move || connect(ip, WEB))
            .expect("a response")
    };
    let first = ask();
    for _ in 0..20 {
        assert_eq!(ask(), first);
    }
    let other = if first.starts_with('a') { 6 } else { 5 };
    let work = Work::Some(vec![(frontend(ip, WEB), Some(sticky(&[other])))]);
    let mut tables = network.node.run(move || {
        tables.apply(work).expect("written");
        tables
    });
    let second = ask();
    assert_ne!(second, first);
    let work = Work::Some(vec![(frontend(ip, WEB), Some(sticky(&[5, 6])))]);
    network
        .node
        .run(move || tables.apply(work))
        .expect("written");
    for _ in 0..20 {
        assert_eq!(ask(), second);
    }
}

#[test]
fn sctp_is_led_to_its_endpoint() {
    let ip = IpVersion::V4;
    let network = Network::new(true);
    let service = Frontend {
        protocol: Protocol::Sctp,
        ..frontend(ip, "10.96.0.4:3868")
    };
    let _tables = network.node.run(move || {
        let mut tables = open(ip);
        tables
            .apply(Work::All(vec![(service, route(pods(ip, &[5])))]))
            .expect("written");
        tables
    });
    let server = network.a.run(sctp::raw);
    let client = network.b.run(sctp::raw);
    client
        .send_to(&sctp::opening(4000, 3868), "10.96.0.4:0")
        .expect("sent");
    assert_eq!(sctp::ports(&server), (4000, 8080));
}

fn a_client_of_udp_leaves_an_endpoint_that_is_gone(ip: IpVersion) {
    let network = Network::new(true);
    let dns = Frontend {
        protocol: Protocol::Udp,
        ..frontend(ip, "10.96.0.3:53")
    };
    let mut tables = network.node.run(move || {
        let mut tables = open(ip);
        tables
            .apply(Work::All(vec![(dns, route(pods(ip, &[5])))]))
            .expect("written");
        tables
    });
    let socket = network
        .b
        .run(move || UdpSocket::bind(ip.socket("0.0.0.0:0")))
        .expect("a socket");
    socket
        .set_read_timeout(Some(Duration::from_secs(5)))
        .expect("a timeout");
    let ask = || {
        socket.send_to(b"who?", dns.socket()).expect("sent");
        let mut response = [0; 100];
        let length = socket.recv(&mut response).expect("a response");
        String::from_utf8_lossy(&response[..length]).into_owned()
    };
    assert!(ask().starts_with("a answers"));
    network
        .node
        .run(move || tables.apply(Work::Some(vec![(dns, Some(route(pods(ip, &[6]))))])))
        .expect("written");
    assert!(ask().starts_with("b answers"));
}

fn who_tries_to_reach_an_endpoint_that_is_gone_is_sent_elsewhere(ip: IpVersion) {
    let network = Network::new(true);
    let mut tables = serve(ip, &network, &[(WEB, route(pods(ip, &[9])))]);
    let client = network
        .outside
        .run(move || std::thread::spawn(move || connect(ip, WEB)));
    let is_trying = move || {
        let mut found = false;
        let inspect = |flow: &conntrack::Flow| {
            found |= flow.destination == ip.socket(WEB);
            false
        };
        conntrack::forget(ip.family(), Which::Unanswered, inspect).expect("read");
        found
    };
    let client = network.node.run(move || {
        while !is_trying() {
            assert!(!client.is_finished(), "the client has given up");
        }
        let changed = std::time::Instant::now();
        tables
            .apply(Work::Some(vec![(
                frontend(ip, WEB),
                Some(route(pods(ip, &[5]))),
            )]))
            .expect("written");
        assert!(
            is_trying() || changed.elapsed() >= HANDSHAKE_TIME,
            "a reply that is on its way would be cut off"
        );
        client
    });
    assert_eq!(
        client.join().expect("no panic").expect("a response"),
        "a answers 10.244.0.1"
    );
}

/// Each change leads the node port to a new chain. A packet that is not translated reaches the node
/// itself, which refuses it.
#[test]
fn no_connection_is_refused_while_the_number_of_endpoints_changes() {
    let (network, ip) = (Network::new(true), IpVersion::V4);
    let node_port = move |numbers: &[u8]| Route {
        cluster_ip: false,
        ..route(pods(ip, numbers))
    };
    let Tables {
        mut kernels,
        mut connection,
        ..
    } = serve(ip, &network, &[(NODE_PORT, node_port(&[5]))]);
    let change = move || {
        for numbers in [&[5, 6][..], &[5]].repeat(2000) {
            let routes = [(frontend(ip, NODE_PORT), Some(node_port(numbers)))];
            kernels[0].change(&mut connection, routes).expect("written");
        }
    };
    let writer = network.node.run(|| std::thread::spawn(change));
    network.outside.run(move || {
        while !writer.is_finished() {
            // A real client repeats a SYN that was dropped. This one does not wait for that.
            if let Err(error) =
                TcpStream::connect_timeout(&ip.socket(NODE_PORT), Duration::from_millis(1))
            {
                assert_eq!(error.kind(), ErrorKind::TimedOut);
            }
        }
        writer.join().expect("no panic");
    });
    assert_eq!(
        network
            .b
            .run(move || connect(ip, NODE_PORT))
            .expect("a response"),
        "a answers 10.244.0.6"
    );
}

fn a_restart_loses_no_connection_and_a_flush_is_repaired(ip: IpVersion) {
    let network = Network::new(true);
    let routes = [
        (WEB, route(pods(ip, &[5]))),
        ("10.96.0.2:80", route(pods(ip, &[5, 6]))),
    ];
    drop(serve(ip, &network, &routes));
    let stream = network
        .b
        .run(move || TcpStream::connect(ip.socket(WEB)))
        .expect("connected");
    let monitor = network.node.run(|| Monitor::open().expect("a monitor"));
    let tables = serve(ip, &network, &routes);
    let port = tables.port().expect("a port");
    assert!(
        !were_changed(&monitor, port).expect("read"),
        "only the new proxy wrote"
    );
    assert_eq!(
        ask(stream).expect("the connection is still there"),
        "a answers 10.244.0.6"
    );

    network
        .node
        .run(|| Command::new("nft").args(["flush", "ruleset"]).status())
        .expect("nft runs");
    assert!(were_changed(&monitor, port).expect("read"));
    drop(serve(ip, &network, &routes));
    assert_eq!(
        network.b.run(move || connect(ip, WEB)).expect("a response"),
        "a answers 10.244.0.6"
    );
}

fn a_saved_ruleset_loads_and_is_replaced(ip: IpVersion) {
    let network = Network::new(false);
    // nft 1.0.6 aborts on any rule that updates a map whose key has two IPv6 addresses.
    let web = Route {
        affinity: (ip == IpVersion::V4).then_some(600),
        ..route(pods(ip, &[5, 6]))
    };
    let sources = Some([ip.network("172.30.0.0/24")].into());
    let exposed = Route {
        outside: Some(pods(ip, &[6])),
        sources,
        cluster_ip: false,
        ..web.clone()
    };
    drop(serve(
        ip,
        &network,
        &[
            (WEB, web),
            (NODE_PORT, exposed),
            ("10.96.0.2:80", route(Target::Refuse)),
        ],
    ));
    network.b.run(move || connect(ip, WEB)).expect("a response");
    network
        .b
        .run(move || connect(ip, "10.96.0.2:80"))
        .expect_err("refused");
    let saved = network.node.run(saved_ruleset::save);
    assert!(
        saved.contains("expires"),
        "no set has a live element: {saved}"
    );

    let saved = saved.replace("chain leaving", "chain obsolete");
    network
        .node
        .run(move || saved_ruleset::load(&format!("flush ruleset\n{saved}")));
    drop(serve(ip, &network, &[(WEB, route(pods(ip, &[5])))]));
    let listed = network.node.run(saved_ruleset::list);
    assert!(
        ["obsolete", "30080", "pick-2"]
            .iter()
            .all(|stale| !listed.contains(stale)),
        "{listed}"
    );
    assert_eq!(
        network.b.run(move || connect(ip, WEB)).expect("a response"),
        "a answers 10.244.0.6"
    );
}

#[test]
fn a_restart_keeps_the_table_and_a_replacement_keeps_the_clients() {
    let (network, ip) = (Network::new(true), IpVersion::V4);
    let routes = [(
        WEB,
        Route {
            affinity: Some(600),
            ..route(pods(ip, &[5, 6]))
        },
    )];
    let restart = || {
        drop(serve(ip, &network, &routes));
        network.node.run(move || {
            let Layout {
                table, affinity, ..
            } = Layout::new(ip, None);
            (
                dump::fingerprint(&table, None).expect("read"),
                dump::elements(&table, &affinity).expect("read"),
            )
        })
    };
    let (first, _) = restart();
    network.b.run(move || connect(ip, WEB)).expect("a response");
    let (second, clients) = restart();
    assert_eq!((second, clients.len()), (first, 1));
    network
        .node
        .run(|| saved_ruleset::load(&format!("flush ruleset\n{}", saved_ruleset::list())));
    assert_eq!(restart().1, clients);
}

/// That had the priority of host ports, and of two such chains the later one goes first.
#[test]
fn the_table_of_an_earlier_release_is_replaced_at_once_and_goes_before_host_ports() {
    let (network, [four, _]) = (Network::new(true), IpVersion::BOTH);
    let nat = |table: &str, rule: &str| {
        let script = format!(
            "table ip {table} {{ chain prerouting {{ type nat hook prerouting priority dstnat; {rule} }}; }}"
        );
        assert!(
            network
                .node
                .run(move || Command::new("nft").arg(script).status())
                .expect("nft runs")
                .success()
        );
    };
    nat(crate::services::TABLE, "");
    let _tables = serve(
        four,
        &network,
        &[(
            NODE_PORT,
            Route {
                cluster_ip: false,
                ..route(pods(four, &[5]))
            },
        )],
    );
    nat("host-ports", "tcp dport 30080 dnat to 10.244.0.6:8080;");
    assert_eq!(
        network
            .outside
            .run(move || connect(four, NODE_PORT))
            .expect("a response"),
        "a answers 10.244.0.1"
    );
}

#[test]
fn a_second_family_is_added_under_a_connection_of_the_first() {
    let (network, [four, _]) = (Network::new(true), IpVersion::BOTH);
    drop(serve(four, &network, &[(WEB, route(pods(four, &[5])))]));
    let stream = network
        .b
        .run(|| TcpStream::connect(WEB))
        .expect("connected");
    network.node.run(|| {
        let mut tables = Tables::open(IpVersion::BOTH.map(|ip| ip.network("10.244.0.0/16")).into())
            .expect("tables");
        let all = IpVersion::BOTH.map(|ip| (frontend(ip, WEB), route(pods(ip, &[5]))));
        tables.apply(Work::All(all.into())).expect("written");
        let more = IpVersion::BOTH.map(|ip| (frontend(ip, NODE_PORT), Some(route(pods(ip, &[6])))));
        tables.apply(Work::Some(more.into())).expect("changed");
    });
    assert_eq!(
        ask(stream).expect("the connection is still there"),
        "a answers 10.244.0.6"
    );
    for ip in IpVersion::BOTH {
        assert_eq!(
            network.b.run(move || connect(ip, WEB)).expect("a response"),
            "a answers 10.244.0.6"
        );
        assert_eq!(
            network
                .a
                .run(move || connect(ip, NODE_PORT))
                .expect("a response"),
            "b answers 10.244.0.5"
        );
    }
}

in_both_families!(
    services_are_reached_from_everywhere,
    what_is_for_no_service_does_not_leave_the_node,
    only_those_who_may_reach_a_guarded_address,
    clients_stay_with_their_endpoint_while_it_is_there,
    a_client_of_udp_leaves_an_endpoint_that_is_gone,
    who_tries_to_reach_an_endpoint_that_is_gone_is_sent_elsewhere,
    a_restart_loses_no_connection_and_a_flush_is_repaired,
    a_saved_ruleset_loads_and_is_replaced,
);
