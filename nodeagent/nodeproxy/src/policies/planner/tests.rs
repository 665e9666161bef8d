//! The ruleset is checked as the kernel would, on the cluster that upstream's suites probe: pods a,
//! b and c in the namespaces x, y and z.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::super::policy::{Peer, Protocol};
use super::super::ruleset::{Member, Set};
use super::*;

const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const PODS: [&str; 3] = ["a", "b", "c"];
const HERE: &str = "here";

#[derive(Clone, Copy, Debug)]
struct Packet {
    source: IpAddr,
    destination: IpAddr,
    protocol: Protocol,
    port: u16,
}

fn address(pod: &str) -> IpAddr {
    let (namespace, name) = pod.split_once('/').expect("namespace/name");
    let index = |all: [&str; 3], one: &str| {
        all.iter().position(|known| *known == one).expect("known") as u8
    };
    IpAddr::from([10, 0, index(NAMESPACES, namespace), index(PODS, name) + 1])
}

fn pod(name: &str, labels: Value) -> Arc<Pod> {
    let (namespace, short) = name.split_once('/').expect("namespace/name");
    let object = json!({
        "metadata": {"name": short, "namespace": namespace, "uid": name, "labels": labels},
        "spec": {"nodeName": HERE, "containers": [{"ports": [
            {"name": "serve-80-tcp", "containerPort": 80},
            {"name": "serve-81-tcp", "containerPort": 81},
        ]}]},
        "status": {"phase": "Running", "podIP": address(name)},
    });
    Arc::new(serde_json::from_value(object).expect("a pod"))
}

fn everybody() -> Vec<String> {
    NAMESPACES
        .iter()
        .flat_map(|namespace| PODS.iter().map(move |pod| format!("{namespace}/{pod}")))
        .collect()
}

fn labels(labels: Value) -> LabelList {
    Some(serde_json::from_value::<BTreeMap<String, String>>(labels).expect("labels")).into()
}

fn cluster() -> Planner {
    let mut planner = Planner::new(HERE, &["10.96.0.10".parse().expect("an address")]);
    for namespace in NAMESPACES {
        planner.put_namespace(namespace, Some(labels(json!({"ns": namespace}))));
    }
    planner.put_namespace("kube-system", Some(labels(json!({"ns": "kube-system"}))));
    for name in everybody() {
        planner.put_pod(pod(&name, json!({"pod": name.split('/').next_back()})));
    }
    planner
}

impl Planner {
    fn ruleset(&mut self) -> Ruleset {
        let [ipv4, _] = self.rulesets();
        ipv4
    }
}

fn policy(name: &str, spec: &Value) -> Policy {
    let object = json!({"metadata": {"name": name, "namespace": "x", "uid": name}, "spec": spec});
    Policy::new(&serde_json::from_value(object).expect("a policy"))
}

fn contains(ruleset: &Ruleset, set: &Arc<str>, address: IpAddr, endpoint: Member) -> bool {
    match &ruleset.sets[set] {
        Set::Addresses(members) => members.contains_key(&Member::Address(address)),
        Set::Endpoints(members) => members.contains_key(&endpoint),
        Set::Ranges(ranges) => ranges
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&address)),
    }
}

fn decide(ruleset: &Ruleset, chain: &str, packet: Packet) -> Option<bool> {
    let at = |side: &Side| {
        if *side == Side::Source {
            packet.source
        } else {
            packet.destination
        }
    };
    let endpoint = Member::Endpoint(packet.destination, packet.protocol, packet.port);
    for rule in &ruleset.chains[chain] {
        let holds = rule.matches.iter().all(|one| match one {
            Match::Address(side, address) => at(side) == *address,
            Match::AddressIn(side, set) => contains(ruleset, set, at(side), endpoint),
            Match::Protocol(protocol) => packet.protocol == *protocol,
            Match::Ports(protocol, first, last) => {
                packet.protocol == *protocol && (*first..=*last).contains(&packet.port)
            }
            Match::EndpointIn(set) => contains(ruleset, set, packet.destination, endpoint),
        });
        let decided = match &rule.verdict {
            _ if !holds => None,
            Verdict::Accept => Some(true),
            Verdict::Drop => Some(false),
            Verdict::Jump(chain) => decide(ruleset, chain, packet),
        };
        if decided.is_some() {
            return decided;
        }
    }
    None
}

fn passes(ruleset: &Ruleset, packet: Packet) -> bool {
    [
        (Direction::Egress, packet.source),
        (Direction::Ingress, packet.destination),
    ]
    .iter()
    .all(|one| {
        !ruleset.isolated.contains(one)
            || decide(ruleset, &chain_of(one.0, one.1), packet).expect("a verdict")
    })
}

/// Returns which pods reach which at a port, as rows of `.` and `X`, in the order of [`everybody`].
fn reachability(ruleset: &Ruleset, protocol: Protocol, port: u16) -> Vec<String> {
    let row = |from: &String| {
        let probe = |to: &String| {
            let packet = Packet {
                source: address(from),
                destination: address(to),
                protocol,
                port,
            };
            if passes(ruleset, packet) { '.' } else { 'X' }
        };
        everybody().iter().map(probe).collect()
    };
    everybody().iter().map(row).collect()
}

fn expected(allowed: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let row = |from: &String| {
        let probe = |to: &String| {
            if from == to || allowed(from, to) {
                '.'
            } else {
                'X'
            }
        };
        everybody().iter().map(probe).collect()
    };
    everybody().iter().map(row).collect()
}

type Case = (&'static str, Vec<Value>, u16, fn(&str, &str) -> bool);

#[test]
fn who_reaches_whom() {
    let pod_a = json!({"matchLabels": {"pod": "a"}});
    let from_y = json!({"namespaceSelector": {"matchLabels": {"ns": "y"}}});
    let not_x = json!({"matchExpressions": [{"key": "ns", "operator": "NotIn", "values": ["x"]}]});
    let cases: Vec<Case> = vec![
        ("nothing", vec![], 80, |_, _| true),
        (
            "deny ingress",
            vec![json!({"podSelector": {}})],
            80,
            |_, to| !to.starts_with('x'),
        ),
        (
            "deny all",
            vec![json!({"policyTypes": ["Ingress", "Egress"]})],
            80,
            |from, to| !to.starts_with('x') && !from.starts_with('x'),
        ),
        (
            "deny egress of one",
            vec![json!({"podSelector": pod_a, "policyTypes": ["Egress"]})],
            80,
            |from, _| from != "x/a",
        ),
        (
            "allow all",
            vec![json!({"ingress": [{}]}), json!({})],
            80,
            |_, _| true,
        ),
        (
            "a pod of the same namespace",
            vec![
                json!({"podSelector": pod_a, "ingress": [{"from": [{"podSelector": {"matchLabels": {"pod": "b"}}}]}]}),
            ],
            80,
            |from, to| to != "x/a" || from == "x/b",
        ),
        (
            "another namespace at one port",
            vec![
                json!({"podSelector": pod_a, "ingress": [{"from": [from_y], "ports": [{"port": 81}]}]}),
            ],
            81,
            |from, to| to != "x/a" || from.starts_with('y'),
        ),
        (
            "another namespace at another port",
            vec![
                json!({"podSelector": pod_a, "ingress": [{"from": [from_y], "ports": [{"port": 81}]}]}),
            ],
            80,
            |_, to| to != "x/a",
        ),
        (
            "both selectors of one peer",
            vec![json!({"podSelector": pod_a, "ingress": [{"from": [
                {"namespaceSelector": not_x, "podSelector": {"matchLabels": {"pod": "b"}}},
            ]}]})],
            80,
            |from, to| to != "x/a" || from == "y/b" || from == "z/b",
        ),
        (
            "either of two peers, several ports",
            vec![json!({"podSelector": pod_a, "ingress": [{
                "from": [{"namespaceSelector": not_x}, {"podSelector": {"matchLabels": {"pod": "b"}}}],
                "ports": [{"port": 80}, {"port": 90, "endPort": 95}],
            }]})],
            93,
            |from, to| to != "x/a" || !from.starts_with('x') || from == "x/b",
        ),
        (
            "a named port",
            vec![json!({"ingress": [{"ports": [{"port": "serve-81-tcp"}]}]})],
            81,
            |_, _| true,
        ),
        (
            "not that name",
            vec![json!({"ingress": [{"ports": [{"port": "serve-81-tcp"}]}]})],
            80,
            |_, to| !to.starts_with('x'),
        ),
        (
            "a named port outside",
            vec![
                json!({"egress": [{"ports": [{"port": "serve-80-tcp"}]}], "policyTypes": ["Egress"]}),
            ],
            81,
            |from, _| !from.starts_with('x'),
        ),
        (
            "another protocol",
            vec![json!({"ingress": [{"ports": [{"port": 80, "protocol": "SCTP"}]}]})],
            80,
            |_, to| !to.starts_with('x'),
        ),
        (
            "a block without an address",
            vec![
                json!({"podSelector": pod_a, "policyTypes": ["Egress"], "egress": [{"to": [
                    {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.2/32"]}},
                ]}]}),
            ],
            80,
            |from, to| from != "x/a" || to != "x/b",
        ),
        (
            "a block within an exception of another",
            vec![
                json!({"podSelector": pod_a, "policyTypes": ["Egress"], "egress": [{"to": [
                    {"ipBlock": {"cidr": "10.0.0.0/24", "except": ["10.0.0.2/31"]}}, {"ipBlock": {"cidr": "10.0.0.2/32"}},
                ]}]}),
            ],
            80,
            |from, to| from != "x/a" || to == "x/b",
        ),
        (
            "egress and ingress both have a say",
            vec![
                json!({"podSelector": pod_a, "policyTypes": ["Egress"], "egress": [{"to": [{"podSelector": {}}]}]}),
                json!({"podSelector": {"matchLabels": {"pod": "b"}}}),
            ],
            80,
            |from, to| to != "x/b" && (from != "x/a" || to.starts_with('x')),
        ),
    ];
    for (name, specs, port, allowed) in cases {
        let mut planner = cluster();
        for (index, spec) in specs.iter().enumerate() {
            planner.put_policy(policy(&index.to_string(), spec));
        }
        assert_eq!(
            reachability(&planner.ruleset(), Protocol::Tcp, port),
            expected(allowed),
            "{name}"
        );
    }
}

#[test]
fn rules_read_like_those_of_nft() {
    let mut planner = cluster();
    planner.put_policy(policy(
        "web",
        &json!({"podSelector": {"matchLabels": {"pod": "a"}}, "ingress": [
            {"from": [{"namespaceSelector": {}}, {"ipBlock": {"cidr": "192.0.2.0/24"}}], "ports": [{"port": 80}, {"port": "dns", "protocol": "UDP"}]},
            {"ports": [{"port": 1000, "endPort": 2000}]},
        ]}),
    ));
    let ruleset = planner.ruleset();
    let text = |chain: &str| {
        ruleset.chains[chain]
            .iter()
            .map(Rule::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        text("ingress-10.0.0.1"),
        ["saddr 10.0.0.1 accept", "jump ingress/x/web", "drop"]
    );
    assert_eq!(
        text("ingress/x/web"),
        [
            "saddr @pods-1 jump ingress/x/web/0",
            "saddr @block-2 jump ingress/x/web/0",
            "tcp dport 1000-2000 accept"
        ]
    );
    assert_eq!(
        text("ingress/x/web/0"),
        [
            "tcp dport 80 accept",
            "daddr . meta l4proto . th dport @ports-3 accept"
        ]
    );
    assert_eq!(ruleset.chains.len(), 3);
}

#[test]
fn each_family_has_its_own_addresses_and_blocks() {
    let mut planner = cluster();
    let block = json!({"ipBlock": {"cidr": "fd01::/64", "except": ["fd01::8/125"]}});
    let admits = json!({"ingress": [{"from": [{"podSelector": {"matchLabels": {"pod": "b"}}}, block, {"ipBlock": {"cidr": "0.0.0.0/0"}}]}]});
    planner.put_policy(policy("p", &admits));
    assert_eq!(
        planner.rulesets()[1],
        Ruleset::default(),
        "no pod has an IPv6 address"
    );
    let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
    for (name, second) in [("a", "fd00::1"), ("b", "fd00::2"), ("c", "fd00::3")] {
        let uid = format!("x/{name}");
        assert!(planner.announce(
            &ObjectKey::new("x", name),
            &uid,
            &[address(&uid), ip(second)]
        ));
    }
    let [ipv4, ipv6] = planner.rulesets();
    assert_eq!((ipv4.isolated.len(), ipv6.isolated.len()), (3, 3));
    assert!(ipv6.chains.contains_key("ingress-fd00__1"));
    for (source, allowed) in [
        ("fd00::2", true),
        ("fd00::3", false),
        ("fd01::7", true),
        ("fd01::8", false),
        ("fd02::1", false),
    ] {
        let packet = Packet {
            source: ip(source),
            destination: ip("fd00::1"),
            protocol: Protocol::Tcp,
            port: 80,
        };
        assert_eq!(passes(&ipv6, packet), allowed, "{source}");
    }
}

#[test]
fn names_are_asked_where_a_policy_admits_the_clusters_dns() {
    let dns = json!([{"namespaceSelector": {"matchLabels": {"ns": "kube-system"}}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]);
    let table = [
        (json!([]), false),
        (json!([{"to": dns}]), true),
        (
            json!([{"to": dns, "ports": [{"port": 53, "protocol": "UDP"}]}]),
            true,
        ),
        (
            json!([{"to": dns, "ports": [{"port": "dns", "protocol": "UDP"}]}]),
            true,
        ),
        (json!([{"ports": [{"port": 53, "protocol": "UDP"}]}]), true),
        (json!([{"ports": [{"port": 53}]}]), false),
        (json!([{"to": [{"namespaceSelector": {}}]}]), true),
        (json!([{"to": [{"podSelector": {}}]}]), false),
    ];
    for (egress, allowed) in table {
        let mut planner = cluster();
        planner.put_policy(policy(
            "p",
            &json!({"policyTypes": ["Egress"], "egress": egress}),
        ));
        let server = IpAddr::from([10, 96, 0, 10]);
        let packet = Packet {
            source: address("x/a"),
            destination: server,
            protocol: Protocol::Udp,
            port: 53,
        };
        assert_eq!(passes(&planner.ruleset(), packet), allowed, "{egress}");
    }
}

#[test]
fn sets_follow_labels_and_pods() {
    let mut planner = cluster();
    let admits = json!({"podSelector": {"matchLabels": {"pod": "a"}}, "ingress": [{"from": [
        {"podSelector": {"matchLabels": {"new": "yes"}}}, {"namespaceSelector": {"matchLabels": {"new": "yes"}}},
    ]}]});
    planner.put_policy(policy("p", &admits));
    let reach = |planner: &mut Planner| {
        let table = reachability(&planner.ruleset(), Protocol::Tcp, 80);
        table
            .iter()
            .map(|row| row.chars().next().expect("a column"))
            .collect::<String>()
    };
    assert_eq!(reach(&mut planner), ".XXXXXXXX");
    let chains = planner.ruleset().chains;
    planner.put_pod(pod("x/b", json!({"new": "yes"})));
    assert_eq!(reach(&mut planner), "..XXXXXXX");
    planner.put_namespace("z", Some(labels(json!({"new": "yes"}))));
    assert_eq!(reach(&mut planner), "..XXXX...");
    planner.remove_pod(&ObjectKey::new("z", "b"));
    assert_eq!(reach(&mut planner), "..XXXX.X.");
    planner.put_namespace("z", None);
    planner.put_pod(pod("x/b", json!({})));
    assert_eq!(reach(&mut planner), ".XXXXXXXX");
    assert_eq!(
        planner.ruleset().chains,
        chains,
        "members change, rules do not"
    );
    planner.remove_policy(&ObjectKey::new("x", "p"));
    assert_eq!(planner.ruleset(), Ruleset::default());
}

#[test]
fn an_announced_address_counts_until_the_api_server_shows_it() {
    let mut planner = cluster();
    planner.put_policy(policy("p", &json!({})));
    let key = ObjectKey::new("x", "a");
    let isolated = |planner: &mut Planner, last: u8| {
        planner
            .ruleset()
            .isolated
            .contains(&(Direction::Ingress, IpAddr::from([10, 0, 0, last])))
    };
    assert!(!planner.announce(&key, "another", &[IpAddr::from([10, 0, 0, 9])]));
    assert!(planner.announce(&key, "x/a", &[IpAddr::from([10, 0, 0, 9])]));
    assert!(isolated(&mut planner, 9) && !isolated(&mut planner, 1));
    // The status of before, with something else changed.
    planner.put_pod(pod("x/a", json!({"other": "label"})));
    assert!(isolated(&mut planner, 9) && !isolated(&mut planner, 1));
    let mut shown = pod("x/a", json!({}));
    Arc::make_mut(&mut shown).addresses = vec![IpAddr::from([10, 0, 0, 9])];
    planner.put_pod(shown);
    planner.put_pod(pod("x/a", json!({})));
    assert!(isolated(&mut planner, 1) && !isolated(&mut planner, 9));
}

/// What the API's description says of a packet between two pods, without any sets or chains.
fn by_definition(policies: &[Policy], packet: Packet) -> bool {
    let names = everybody();
    let find = |ip: IpAddr| {
        names
            .iter()
            .find(|name| address(name) == ip)
            .expect("a pod")
    };
    let (from, to) = (find(packet.source), find(packet.destination));
    let labels_of = |name: &str| labels(json!({"pod": name.split('/').next_back()}));
    let admits = |one: &Admission, peer: &str, peer_ip: IpAddr| {
        let by_peer = one.peers.as_ref().is_none_or(|peers| {
            peers.iter().any(|known| match known {
                Peer::Block(block) => {
                    block.cidr.contains(&peer_ip)
                        && !block.except.iter().any(|except| except.contains(&peer_ip))
                }
                Peer::Pods { namespaces, pods } => {
                    let namespace = &peer[..1];
                    let listed = match namespaces {
                        super::super::policy::Namespaces::One(own) => **own == *namespace,
                        super::super::policy::Namespaces::Selected(selector) => {
                            selector.matches(&labels(json!({"ns": namespace})))
                        }
                    };
                    listed && pods.matches(&labels_of(peer))
                }
            })
        });
        let by_port = one.ports.as_ref().is_none_or(|ports| {
            ports.iter().any(|port| match port {
                Port::Any(protocol) => packet.protocol == *protocol,
                Port::Range(protocol, first, last) => {
                    packet.protocol == *protocol && (*first..=*last).contains(&packet.port)
                }
                Port::Named(protocol, name) => {
                    packet.protocol == *protocol && **name == *format!("serve-{}-tcp", packet.port)
                }
            })
        });
        by_peer && by_port
    };
    let direction = |direction: Direction, own: &str, peer: &str, peer_ip: IpAddr| {
        let selecting = policies
            .iter()
            .filter(|policy| own.starts_with('x') && policy.pods.matches(&labels_of(own)));
        let mut isolating = selecting
            .filter_map(|policy| policy.admissions(direction))
            .peekable();
        isolating.peek().is_none()
            || isolating.any(|all| all.iter().any(|one| admits(one, peer, peer_ip)))
    };
    from == to
        || direction(Direction::Egress, from, to, packet.destination)
            && direction(Direction::Ingress, to, from, packet.source)
}

fn some_selector(key: &'static str, values: [&'static str; 3]) -> impl Strategy<Value = Value> {
    let value = prop::sample::select(values.to_vec());
    prop_oneof![
        Just(json!({})),
        value.clone().prop_map(move |value| json!({"matchLabels": {key: value}})),
        value
            .prop_map(move |value| json!({"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]}]})),
    ]
}

fn some_rules(peers: &'static str) -> impl Strategy<Value = Value> {
    let namespaces = || some_selector("ns", NAMESPACES);
    let pods = || some_selector("pod", PODS);
    let peer = prop_oneof![
        pods().prop_map(|pods| json!({"podSelector": pods})),
        (namespaces(), pods()).prop_map(|(one, other)| json!({"namespaceSelector": one, "podSelector": other})),
        (0u8..3, 1u8..4).prop_map(|(namespace, pod)| json!({"ipBlock": {
            "cidr": format!("10.0.{namespace}.0/24"), "except": [format!("10.0.{namespace}.{pod}/32")],
        }})),
    ];
    let port = prop_oneof![
        Just(json!({})),
        Just(json!({"protocol": "UDP"})),
        Just(json!({"port": 80})),
        Just(json!({"port": "serve-81-tcp"})),
        Just(json!({"port": 80, "endPort": 82})),
    ];
    let rule = (
        prop::collection::vec(peer, 0..3),
        prop::collection::vec(port, 0..3),
    )
        .prop_map(move |(list, ports)| json!({peers: list, "ports": ports}));
    prop::collection::vec(rule, 0..3).prop_map(Value::from)
}

fn some_policy() -> impl Strategy<Value = Value> {
    let types = prop::sample::subsequence(vec!["Ingress", "Egress"], 0..=2);
    (some_selector("pod", PODS), some_rules("from"), some_rules("to"), types).prop_map(
        |(pods, ingress, egress, types)| {
            json!({"podSelector": pods, "ingress": ingress, "egress": egress, "policyTypes": types})
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    /// Policies come one after the other, so that the sets of the first ones are there when the
    /// last ones come.
    #[test]
    fn the_ruleset_says_what_the_definition_says(specs in prop::collection::vec(some_policy(), 0..4)) {
        let mut planner = cluster();
        let mut policies = Vec::new();
        for (index, spec) in specs.iter().enumerate() {
            policies.push(policy(&index.to_string(), spec));
            planner.put_policy(policies[index].clone());
            let ruleset = planner.ruleset();
            for (protocol, port) in [(Protocol::Tcp, 80), (Protocol::Tcp, 81), (Protocol::Udp, 80)] {
                for (from, to) in everybody().iter().flat_map(|from| everybody().into_iter().map(move |to| (from.clone(), to))) {
                    let packet = Packet { source: address(&from), destination: address(&to), protocol, port };
                    prop_assert_eq!(passes(&ruleset, packet), by_definition(&policies, packet), "{} to {}, {:?}", from, to, packet);
                }
            }
        }
    }
}
