//! The rules against the real kernel: three pods on a bridge, in network namespaces of the test's
//! own. Needs root.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{SocketAddr, SocketAddrV6, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};
use serde_json::{Value, json};

use super::super::bridge_ports::{self, BridgePorts};
use super::super::planner::Planner;
use super::super::policy::Policy;
use super::*;
use crate::saved_ruleset;
use crate::twins::{self, Twins as _, in_both_families};

const GATEWAY: &str = "10.9.0.1";
/// How long something is waited for that should not come.
const SILENCE: Duration = Duration::from_millis(300);
/// How long something may take that should come, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Held by an open file, it goes when that is closed.
struct Namespace(File);

impl Namespace {
    fn new() -> Namespace {
        let make = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
            twins::skip_duplicate_address_detection();
            Namespace(File::open("/proc/thread-self/ns/net").expect("own namespace"))
        };
        thread::spawn(make).join().expect("thread")
    }

    fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(&self.0, CloneFlags::CLONE_NEWNET).expect("enter namespace");
                work()
            });
            inside.join().expect("work in a namespace")
        })
    }

    /// An underscore stands for a space within a word.
    fn ip(&self, words: &str) {
        let status = self.run(|| {
            Command::new("ip")
                .args(words.split(' ').map(|word| word.replace('_', " ")))
                .status()
                .expect("ip")
        });
        assert!(status.success(), "ip {words}");
    }
}

/// Pods have addresses of both families, and the test's traffic is of `version`.
struct Node {
    version: IpVersion,
    host: Namespace,
    pods: Vec<Namespace>,
    kernels: [Kernel; 2],
    ports: BridgePorts,
    planner: Planner,
}

fn address(version: IpVersion, pod: usize) -> IpAddr {
    version.ip(&format!("10.9.0.{}", 10 + pod))
}

fn name_servers() -> [IpAddr; 2] {
    IpVersion::BOTH.map(|version| version.ip(GATEWAY))
}

fn kernels() -> [Kernel; 2] {
    IpVersion::BOTH.map(|version| Kernel::new(version, &name_servers()))
}

impl Node {
    /// Pods 0, 1 and 2, which serve at port 80 and, by UDP, at 53.
    fn new(version: IpVersion, bridges_ask_ip: bool) -> Node {
        let host = Namespace::new();
        host.ip("link add br0 type bridge");
        for version in IpVersion::BOTH {
            host.run(|| {
                std::fs::write(
                    version.bridge_sysctl(),
                    if bridges_ask_ip { "1" } else { "0" },
                )
                .expect("a sysctl")
            });
            host.ip(&format!(
                "address add {} dev br0",
                version.network(&format!("{GATEWAY}/24"))
            ));
        }
        host.ip("link set br0 up");
        host.ip("link set lo up");
        let mut planner = Planner::new("here", &name_servers());
        planner.put_namespace("x", Some(Some(BTreeMap::new()).into()));
        let pods = (0..3).map(|pod| {
            let namespace = Namespace::new();
            let file = format!(
                "/proc/{}/fd/{}",
                std::process::id(),
                namespace.0.as_raw_fd()
            );
            host.ip(&format!(
                "link add veth{pod} type veth peer name eth0 netns {file}"
            ));
            let [four, six] = IpVersion::BOTH.map(|version| address(version, pod));
            host.ip(&format!(
                "link set veth{pod} master br0 up alias pod_{four}_{six}"
            ));
            namespace.ip("link set lo up");
            namespace.ip("link set eth0 up");
            for address in [
                format!("{four}/24"),
                format!("{six}/64"),
                format!("fe80::1:{pod}/64"),
            ] {
                namespace.ip(&format!("address add {address} dev eth0"));
            }
            planner.put_pod(Arc::new(
                serde_json::from_value(object(pod)).expect("a pod"),
            ));
            namespace
        });
        let pods = pods.collect();
        Node {
            version,
            host,
            pods,
            kernels: kernels(),
            ports: BridgePorts::default(),
            planner,
        }
    }

    fn write(&mut self) {
        let Node {
            host,
            kernels,
            ports,
            planner,
            ..
        } = self;
        host.run(|| {
            let rulesets = planner.rulesets();
            let isolated = rulesets
                .iter()
                .flat_map(|ruleset| &ruleset.isolated)
                .copied()
                .collect();
            for (kernel, ruleset) in kernels.iter_mut().zip(rulesets) {
                kernel.write(ruleset).expect("the kernel takes the rules");
            }
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            let found = runtime.block_on(bridge_ports::read()).expect("the links");
            ports
                .write(&found, &isolated)
                .expect("the kernel takes the rules");
        });
    }

    fn apply(&mut self, name: &str, spec: Value) {
        let object =
            json!({"metadata": {"name": name, "namespace": "x", "uid": name}, "spec": spec});
        self.planner.put_policy(Policy::new(
            &serde_json::from_value(object).expect("a policy"),
        ));
        self.write();
        // Pods have to find each other anew, under the policy.
        self.pods
            .iter()
            .for_each(|pod| pod.ip("neighbor flush all"));
    }

    /// Asserts which pods can open a TCP connection to which. There is a row for each source: pod 0
    /// to pods 0, 1, 2, and so on.
    fn expect(&self, rows: [&str; 3]) {
        let listeners: Vec<TcpListener> = self
            .pods
            .iter()
            .map(|pod| pod.run(|| TcpListener::bind("[::]:80").expect("listen")))
            .collect();
        let probe = |from: usize, to: usize| {
            let expected = rows[from].as_bytes()[to] == b'.';
            let connected = self.pods[from]
                .run(|| connects(SocketAddr::from((address(self.version, to), 80)), expected));
            if connected { '.' } else { 'X' }
        };
        let seen = thread::scope(|scope| {
            let probes =
                [0, 1, 2].map(|from| [0, 1, 2].map(|to| scope.spawn(move || probe(from, to))));
            probes.map(|row| {
                row.map(|probe| probe.join().expect("a probe"))
                    .iter()
                    .collect::<String>()
            })
        });
        drop(listeners);
        assert_eq!(seen, rows);
    }

    fn asks(&self, from: usize, to: usize, expected: bool) -> bool {
        let server = self.pods[to].run(|| UdpSocket::bind("[::]:53").expect("bind"));
        responds(
            &self.pods[from],
            &server,
            SocketAddr::from((address(self.version, to), 53)),
            expected,
        )
    }

    /// The tables of policies, such as `ip keelson-policies`.
    fn tables(&self) -> Vec<String> {
        let listed = self.host.run(|| {
            Command::new("nft")
                .args(["list", "tables"])
                .output()
                .expect("nft")
        });
        String::from_utf8_lossy(&listed.stdout)
            .lines()
            .map(|line| line.replace("table ", ""))
            .collect()
    }
}

fn object(pod: usize) -> Value {
    json!({
        "metadata": {"name": pod.to_string(), "namespace": "x", "uid": pod.to_string(), "labels": {"pod": pod.to_string()}},
        "spec": {"nodeName": "here"}, "status": {"podIPs": IpVersion::BOTH.map(|version| json!({"ip": address(version, pod)}))},
    })
}

fn timeout(expected: bool) -> Duration {
    if expected { TIMEOUT } else { SILENCE }
}

fn connects(to: SocketAddr, expected: bool) -> bool {
    TcpStream::connect_timeout(&to, timeout(expected)).is_ok()
}

/// A request and its response by UDP.
fn responds(from: &Namespace, server: &UdpSocket, address: SocketAddr, expected: bool) -> bool {
    server
        .set_read_timeout(Some(timeout(expected)))
        .expect("a timeout");
    let client = from
        .run(|| UdpSocket::bind(IpVersion::of(address.ip()).socket("0.0.0.0:0")).expect("bind"));
    client
        .set_read_timeout(Some(timeout(expected)))
        .expect("a timeout");
    // Too long for one frame.
    client.send_to(&[0; 2000], address).expect("sent");
    let mut buffer = [0];
    let Ok((_, asker)) = server.recv_from(&mut buffer) else {
        return false;
    };
    server.send_to(&[0; 2000], asker).expect("sent");
    client.recv_from(&mut buffer).is_ok()
}

fn pod(name: &str) -> Value {
    json!({"podSelector": {"matchLabels": {"pod": name}}})
}

fn policies_hold(version: IpVersion, bridges_ask_ip: bool) {
    let mut node = Node::new(version, bridges_ask_ip);
    node.write();
    node.expect(["...", "...", "..."]);
    assert_eq!(node.tables(), [""; 0], "nothing costs nothing");

    let mut admits = pod("0");
    admits["ingress"] = json!([{"from": [pod("1")], "ports": [{"port": 80}]}]);
    node.apply("ingress", admits);
    node.expect(["...", "...", "X.."]);
    assert_eq!(
        node.tables().contains(&format!("bridge {TABLE}")),
        !bridges_ask_ip
    );
    let server = node.pods[0].run(|| TcpListener::bind("[::]:80").expect("listen"));
    assert!(
        node.host
            .run(|| connects(SocketAddr::from((address(version, 0), 80)), true)),
        "the node reaches its pods"
    );
    drop(server);
    assert!(node.asks(0, 1, true), "the answer comes to an isolated pod");
    assert!(!node.asks(1, 0, false), "another port");

    node.apply(
        "egress",
        json!({"podSelector": {"matchLabels": {"pod": "1"}}, "policyTypes": ["Egress"]}),
    );
    node.expect(["...", "X.X", "X.."]);
    let name_server = node
        .host
        .run(|| UdpSocket::bind((version.ip(GATEWAY), 53)).expect("bind"));
    let asks = |pod: usize, expected| {
        responds(
            &node.pods[pod],
            &name_server,
            (version.ip(GATEWAY), 53).into(),
            expected,
        )
    };
    assert!(
        asks(0, true) && !asks(1, false),
        "names are asked by egress"
    );
    drop(name_server);
    let saved = node.host.run(saved_ruleset::save);

    // A change of labels is one element.
    let mut labelled = object(2);
    labelled["metadata"]["labels"] = json!({"pod": "1"});
    node.planner
        .put_pod(Arc::new(serde_json::from_value(labelled).expect("a pod")));
    node.write();
    node.expect(["...", "X.X", "XX."]);

    node.planner
        .remove_policy(&keelson_client::ObjectKey::new("x", "egress"));
    node.write();
    node.expect(["...", "...", "..."]);

    // The next process takes over what it finds.
    (node.kernels, node.ports) = (kernels(), BridgePorts::default());
    node.apply("ingress", pod("0"));
    node.expect(["...", "X..", "X.."]);
    let kernel = &node.kernels[usize::from(version == IpVersion::V6)];
    assert!(node.host.run(|| kernel.is_intact().expect("a check")));
    for flush in ["", "flush ruleset"] {
        node.host
            .run(|| saved_ruleset::load(&format!("{flush}\n{saved}")));
        assert!(!node.host.run(
            || kernel.is_intact().expect("a check") || node.ports.is_intact().expect("a check")
        ));
    }
    node.host.run(|| {
        Command::new("nft")
            .args(["flush", "ruleset"])
            .status()
            .expect("nft")
    });
    assert!(!node.host.run(|| kernel.is_intact().expect("a check")));
    // A difference is no use any more.
    node.apply("ingress", json!({"policyTypes": ["Ingress"]}));
    node.expect([".XX", "X.X", "XX."]);

    node.planner
        .remove_policy(&keelson_client::ObjectKey::new("x", "ingress"));
    node.write();
    assert_eq!(node.tables(), [""; 0]);
}

fn pods_on_a_bridge_that_asks_ip(version: IpVersion) {
    policies_hold(version, true);
}

fn pods_on_a_bridge_that_does_not(version: IpVersion) {
    policies_hold(version, false);
}

in_both_families!(
    pods_on_a_bridge_that_asks_ip,
    pods_on_a_bridge_that_does_not
);

/// Each start of the proxy replaces the tables.
#[test]
fn no_packet_passes_while_the_tables_are_replaced() {
    for bridges_ask_ip in [true, false] {
        let mut node = Node::new(IpVersion::V4, bridges_ask_ip);
        node.apply("ingress", pod("0"));
        let tables = BTreeSet::from_iter(node.tables());
        let [server, client] =
            [0, 1].map(|pod| node.pods[pod].run(|| UdpSocket::bind("0.0.0.0:53").expect("bind")));
        thread::scope(|scope| {
            let restarts = scope.spawn(|| {
                for _ in 0..100 {
                    node.kernels[0].forget();
                    node.write();
                }
            });
            while !restarts.is_finished() {
                client
                    .send_to(b"?", (address(IpVersion::V4, 0), 53))
                    .expect("sent");
            }
        });
        server.set_read_timeout(Some(SILENCE)).expect("a timeout");
        assert_eq!(std::iter::from_fn(|| server.recv(&mut [0]).ok()).count(), 0);
        assert_eq!(BTreeSet::from_iter(node.tables()), tables);
    }
}

#[test]
fn no_other_ipv6_address_leads_past_a_policy() {
    for bridges_ask_ip in [true, false] {
        let mut node = Node::new(IpVersion::V6, bridges_ask_ip);
        node.pods[1].ip(&format!(
            "address add {}/64 dev eth0",
            address(IpVersion::V6, 7)
        ));
        let own = |pod| address(IpVersion::V6, pod).to_string();
        // The sender, its source address, the receiver, and the address by which it is reached.
        let ways = [
            (2, "fe80::1:2".to_owned(), 0, "fe80::1:0".to_owned()),
            (2, own(2), 0, "ff02::1".to_owned()),
            (1, "fe80::1:1".to_owned(), 2, "fe80::1:2".to_owned()),
            (1, own(7), 2, own(2)),
        ];
        let arrives = |node: &Node,
                       (from, source, to, destination): &(usize, String, usize, String),
                       expected| {
            let server = node.pods[*to].run(|| UdpSocket::bind("[::]:0").expect("bind"));
            server
                .set_read_timeout(Some(timeout(expected)))
                .expect("a timeout");
            node.pods[*from].run(|| {
                let link = nix::net::if_::if_nametoindex("eth0").expect("a link");
                let at = |address: &str, port| {
                    SocketAddrV6::new(address.parse().expect("an address"), port, 0, link)
                };
                let port = server.local_addr().expect("bound").port();
                UdpSocket::bind(at(source, 0))
                    .expect("bind")
                    .send_to(b"?", at(destination, port))
                    .expect("sent");
            });
            server.recv(&mut [0]).is_ok()
        };
        node.apply("ingress", pod("0"));
        node.apply(
            "egress",
            json!({"podSelector": {"matchLabels": {"pod": "1"}}, "policyTypes": ["Egress"]}),
        );
        for way in &ways {
            assert!(!arrives(&node, way, false), "{way:?}");
        }
        assert!(
            arrives(
                &node,
                &(2, "fe80::1:2".to_owned(), 1, "fe80::1:1".to_owned()),
                true
            ),
            "nothing is isolated"
        );
        for name in ["ingress", "egress"] {
            node.planner
                .remove_policy(&keelson_client::ObjectKey::new("x", name));
        }
        node.write();
        for way in &ways {
            assert!(arrives(&node, way, true), "{way:?}");
        }
    }
}
