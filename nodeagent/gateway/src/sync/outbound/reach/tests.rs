use std::collections::HashMap;

use serde_json::{Value, json};

use super::*;

/// The namespace `sso` has the pod 10.244.0.5 behind the Service `auth`. The node is 192.0.2.1, and
/// serves port 443.
struct World {
    services: Vec<Service>,
    policies: Vec<(&'static str, Rules)>,
    labels: HashMap<&'static str, Labels>,
    ranges: [IpNet; 1],
    named_ports: Vec<(String, u16)>,
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

impl World {
    fn new(policies: &[(&'static str, Value)]) -> World {
        let service = |namespace: &str, name: &str, spec: Value, status: Value| {
            let object = json!({ "metadata": { "namespace": namespace, "name": name }, "spec": spec, "status": status });
            serde_json::from_value(object).expect("a Service")
        };
        let auth = json!({ "clusterIPs": ["10.96.0.5"], "externalIPs": ["198.51.100.6"], "ports": [{ "port": 80 }] });
        let alias = |name: &str, to: &str| {
            service(
                "shop",
                name,
                json!({ "type": "ExternalName", "externalName": to }),
                Value::Null,
            )
        };
        let label = |key: &str, value: &str| Labels::from([(key.to_owned(), value.to_owned())]);
        World {
            services: vec![
                service(
                    "sso",
                    "auth",
                    auth,
                    json!({ "loadBalancer": { "ingress": [{ "ip": "198.51.100.5" }] } }),
                ),
                alias("alias", "Auth.sso.svc.cluster.local."),
                alias("circle", "circle"),
            ],
            policies: policies
                .iter()
                .map(|(namespace, spec)| (*namespace, Rules::new(namespace, spec)))
                .collect(),
            labels: [
                ("shop", label("team", "shop")),
                ("sso", label("team", "sso")),
                ("kube-system", label("team", "system")),
                ("web", label("app", "web")),
                ("auth", label("app", "auth")),
            ]
            .into(),
            ranges: ["10.244.0.0/16".parse().expect("a range")],
            named_ports: vec![("http".to_owned(), 9091)],
        }
    }

    fn reach(&self, host: &str, port: u16) -> Result<String, Rejection> {
        let caller = Identity {
            namespace: "shop",
            labels: &self.labels["web"],
            named_ports: &[],
        };
        let Reached { addresses, are_own } = Search {
            cluster: self,
            caller,
        }
        .reach(host, port)?;
        Ok(format!(
            "{}{addresses:?}",
            if are_own { "own " } else { "" }
        ))
    }
}

impl Cluster for World {
    fn domain(&self) -> &str {
        "cluster.local"
    }

    fn pod_ranges(&self) -> &[IpNet] {
        &self.ranges
    }

    fn service(&self, key: &ObjectKey) -> Option<&Service> {
        self.services
            .iter()
            .find(|service| service.meta.key == *key)
    }

    fn services_at(&self, address: IpAddr) -> Vec<&Service> {
        self.services
            .iter()
            .filter(|it| it.cluster_ips.contains(&address) || it.external.contains(&address))
            .collect()
    }

    fn endpoints(&self, _: &ObjectKey, _: &str) -> Vec<SocketAddr> {
        vec![(ip("10.244.0.5"), 9091).into()]
    }

    fn pods_at(&self, address: IpAddr) -> Option<Vec<Identity<'_>>> {
        let pod = Identity {
            namespace: "sso",
            labels: &self.labels["auth"],
            named_ports: &self.named_ports,
        };
        (!self.policies.is_empty())
            .then(|| Vec::from_iter((address == ip("10.244.0.5")).then_some(pod)))
    }

    fn namespace_labels(&self, namespace: &str) -> Option<&Labels> {
        self.labels.get(namespace)
    }

    fn policies<'a>(&'a self, namespace: &'a str) -> Vec<&'a Rules> {
        self.policies
            .iter()
            .filter(|(own, _)| *own == namespace)
            .map(|(_, rules)| rules)
            .collect()
    }

    fn is_of_node(&self, address: IpAddr) -> bool {
        address == ip("192.0.2.1")
    }

    fn is_local(&self, address: IpAddr) -> bool {
        address == ip("172.17.0.1")
    }

    fn is_served(&self, address: SocketAddr) -> bool {
        address.port() == 443
    }

    /// A name's owner can give it any addresses: `a.b.c.d+e.f.g.h.test` has those two.
    fn resolve(&self, _: &str, name: &str) -> Result<Vec<IpAddr>, Rejection> {
        Ok(name
            .strip_suffix(".test")
            .ok_or(Rejection::Unresolved)?
            .split('+')
            .map(ip)
            .collect())
    }
}

/// Every way to name the pod.
const NAMES: [(&str, u16); 9] = [
    ("auth.sso.svc", 80),
    ("auth.sso.svc.cluster.local", 80),
    ("alias", 80),
    ("10.96.0.5", 80),
    ("10.96.0.5.test", 80),
    ("198.51.100.5", 80),
    ("10.244.0.5", 9091),
    ("[::ffff:10.244.0.5]", 9091),
    ("127.0.0.1+10.244.0.5.test", 9091),
];

#[test]
fn nothing_of_a_node_is_reached_but_the_gateway_itself() {
    let world = World::new(&[]);
    for (host, port, expected) in [
        ("203.0.113.1.test", 8080, Ok("[203.0.113.1:8080]")),
        ("203.0.113.1+192.0.2.1.test", 443, Ok("own [192.0.2.1:443]")),
        ("192.0.2.1", 10250, Err(Rejection::OfNode)),
        ("172.17.0.1.test", 22, Err(Rejection::OfNode)),
        ("127.0.0.1", 443, Err(Rejection::Special)),
        ("0.0.0.0.test", 443, Err(Rejection::Special)),
        ("[::ffff:127.0.0.1]", 80, Err(Rejection::Special)),
        ("169.254.0.9.test", 80, Err(Rejection::Special)),
        ("198.51.100.6", 80, Err(Rejection::ExternalIp)),
        ("auth.sso.svc", 81, Err(Rejection::NoService)),
        ("auth.cluster.local", 80, Err(Rejection::NoService)),
        ("auth.sso", 80, Err(Rejection::Unresolved)),
        ("circle", 80, Err(Rejection::Unresolved)),
    ] {
        assert_eq!(
            world.reach(host, port),
            expected.map(str::to_owned),
            "{host}"
        );
    }
}

#[test]
fn policies_hold_by_whichever_name_a_pod_is_reached() {
    let team = |name: &str| json!({ "matchLabels": { "team": name } });
    let gateway = json!({ "namespaceSelector": team("system") });
    let from = |peer: Value| ("sso", json!({ "ingress": [{ "from": [peer, gateway] }] }));
    let to = |rules: Value| {
        (
            "shop",
            json!({ "policyTypes": ["Egress"], "egress": rules }),
        )
    };
    for (policy, expected) in [
        (
            from(
                json!({ "namespaceSelector": team("shop"), "podSelector": { "matchLabels": { "app": "web" } } }),
            ),
            None,
        ),
        (from(json!({ "ipBlock": { "cidr": "10.0.0.0/8" } })), None),
        (from(json!({ "podSelector": {} })), Some(Rejection::Ingress)),
        (
            (
                "sso",
                json!({ "ingress": [{ "from": [{ "namespaceSelector": team("shop") }] }] }),
            ),
            Some(Rejection::Gateway),
        ),
        (
            from(
                json!({ "namespaceSelector": {}, "podSelector": { "matchLabels": { "k8s-app": "keelson-gateway" } } }),
            ),
            Some(Rejection::Ingress),
        ),
        (
            from(json!({ "ipBlock": { "cidr": "0.0.0.0/0", "except": ["10.244.3.0/24"] } })),
            Some(Rejection::Ingress),
        ),
        (
            to(
                json!([{ "to": [{ "namespaceSelector": team("sso") }], "ports": [{ "port": "http" }] }]),
            ),
            None,
        ),
        (to(json!([])), Some(Rejection::Egress)),
        (
            to(json!([{ "ports": [{ "port": 80 }, { "port": 9091, "protocol": "UDP" }] }])),
            Some(Rejection::Egress),
        ),
        (
            to(
                json!([{ "to": [{ "ipBlock": { "cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"] } }] }]),
            ),
            Some(Rejection::Egress),
        ),
        (
            (
                "shop",
                json!({ "podSelector": { "matchLabels": { "app": "db" } }, "policyTypes": ["Egress"] }),
            ),
            None,
        ),
    ] {
        let world = World::new(std::slice::from_ref(&policy));
        for (host, port) in NAMES {
            let reached = world.reach(host, port).map_err(|why| {
                if why == Rejection::Special {
                    expected
                } else {
                    Some(why)
                }
            });
            assert_eq!(
                reached,
                expected.map_or(Ok("[10.244.0.5:9091]".to_owned()), |it| Err(Some(it))),
                "{host} {policy:?}"
            );
        }
        assert_eq!(world.reach("10.244.0.6", 80), Err(Rejection::NoPod));
    }
    let closed = World::new(&[to(json!([{ "to": [{ "namespaceSelector": {} }] }]))]);
    assert_eq!(
        ["203.0.113.1", "192.0.2.1"].map(|host| closed.reach(host, 443)),
        [const { Err(Rejection::Egress) }; 2]
    );
}
