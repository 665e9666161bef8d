//! Several namespaces edit their objects, which are dated as the API server dates them.

mod attached;

use keelson_host_claims::record::stamp;
use proptest::prelude::*;

use super::*;
use crate::table::Frontend;
use crate::transport::Transport;

#[derive(Default)]
struct Cluster {
    /// The stored objects, keyed by kind and object key.
    stored: BTreeMap<(String, String), Value>,
    reservations: Reservations,
    plan: Plan,
    forwarding: Forwarding,
    seconds: i64,
    /// The API server is of a release that records nothing.
    is_old: bool,
}

fn parsed<K: DeserializeOwned>(
    stored: &BTreeMap<(String, String), Value>,
    kind: &str,
) -> Vec<Arc<K>> {
    let of_kind = stored.iter().filter(|((own, _), _)| own == kind);
    of_kind
        .map(|(_, object)| serde_json::from_str(&object.to_string()).expect("an object"))
        .collect()
}

impl Cluster {
    /// An object without a spec is deleted.
    fn write(&mut self, key: &str, mut object: Value) -> &mut Cluster {
        self.seconds += 1;
        let now = k8s_openapi::jiff::Timestamp::from_second(self.seconds).expect("a time");
        let (kind, (namespace, name)) = (
            object["kind"].as_str().expect("a kind").to_owned(),
            key.split_once('/').expect("a key"),
        );
        let old = self.stored.remove(&(kind.clone(), key.to_owned()));
        let created = old.as_ref().map_or(json!(now.to_string()), |old| {
            old["metadata"]["creationTimestamp"].clone()
        });
        object["apiVersion"] = format!(
            "{}/v1",
            if kind == "Ingress" {
                "networking.k8s.io"
            } else {
                GATEWAY_GROUP
            }
        )
        .into();
        for (field, value) in [
            ("namespace", json!(namespace)),
            ("name", json!(name)),
            ("uid", json!(namespace)),
            ("creationTimestamp", created),
        ] {
            object["metadata"][field] = value;
        }
        if !self.is_old {
            stamp(&mut object, old.as_ref(), now);
        }
        if object["spec"].is_object() {
            self.stored.insert((kind, key.to_owned()), object);
        }
        self.replan()
    }

    fn replan(&mut self) -> &mut Cluster {
        let spec = json!({ "controllerName": CONTROLLER });
        let own = json!({ "metadata": { "annotations": { crate::SERVICE_TYPE: "ClusterIP" } }, "spec": spec });
        let address = |(number, namespace): (u8, &str)| {
            let spec = json!({ "spec": { "clusterIPs": [format!("10.96.0.{number}")] } });
            object(&format!("kube-system/gateway-{namespace}"), 0, spec)
        };
        let objects = Objects {
            gateway_classes: vec![
                object("own", 0, own),
                object("shared", 0, json!({ "spec": spec })),
            ],
            gateways: ["Gateway", "ListenerSet"]
                .map(|kind| parsed(&self.stored, kind))
                .concat(),
            routes: parsed(&self.stored, "HTTPRoute"),
            services: (1..).zip(["a", "b", "c"]).map(address).collect(),
            ..with(parsed(&self.stored, "Ingress"))
        };
        self.plan = crate::plan::plan(&objects, &[], &self.plan.owners, &self.reservations);
        let port_routes = Transport::ALL
            .map(|it| parsed(&self.stored, it.route_kind()))
            .concat();
        self.forwarding = plan_forwards(&objects, &port_routes, &mut self.plan);
        self
    }

    /// All that is left of earlier plans is what the controller has published.
    fn restart(&mut self) -> &mut Cluster {
        self.plan.owners = self
            .plan
            .contested
            .iter()
            .map(|(key, it)| (key.as_str().into(), it.as_str().into()))
            .collect();
        self.replan()
    }

    fn reserve(&mut self, data: Value) -> &mut Cluster {
        let data: BTreeMap<String, String> =
            serde_json::from_value(data).expect("a ConfigMap's data");
        self.reservations = Reservations::parse(&data, &self.reservations).0;
        self.replan()
    }

    fn frontend(&self, port: u16) -> Option<&Frontend> {
        self.plan.table.frontends.get(&Site {
            address: None,
            port,
        })
    }

    fn entry(&self, port: u16, url: &str) -> Option<&crate::table::Entry> {
        let (request, ()) = http::Request::get(format!("http://{url}"))
            .body(())
            .expect("a request")
            .into_parts();
        self.frontend(port)?
            .route(request.uri.host()?, request.uri.path(), &request)
    }

    /// The namespace whose pods get a request, or `-`.
    fn who(&self, port: u16, url: &str) -> &str {
        let passed = self
            .frontend(port)
            .and_then(|it| it.passthrough(url.split('/').next()?));
        passed
            .or(self.entry(port, url).map(|entry| &entry.rule))
            .map_or("-", |rule| &rule.origin.key.namespace)
    }

    fn certificates(&self, port: u16, name: &str) -> Vec<String> {
        self.frontend(port)
            .into_iter()
            .flat_map(|it| it.certificates(name))
            .map(ToString::to_string)
            .collect()
    }

    fn ordered(&self, name: &str) -> Vec<&str> {
        self.plan
            .orders
            .iter()
            .filter(|(_, order)| order.hosts.contains(name))
            .map(|(key, _)| &*key.namespace)
            .collect()
    }

    fn told(&self, namespace: &str) -> &str {
        self.plan
            .conflicts
            .iter()
            .find(|(origin, _)| *origin.key.namespace == *namespace)
            .map_or("", |(_, it)| &it.message)
    }
}

fn backend() -> Value {
    json!({ "service": { "name": "web", "port": { "number": 80 } } })
}

/// Each rule is a host and a prefix, such as `a.test/x`.
fn serving(rules: &[&str], tls: &[&str]) -> Value {
    let rule = |rule: &&str| {
        let (host, path) = rule.split_at(rule.find('/').expect("a path"));
        json!({ "host": host, "http": { "paths": [{ "path": path, "pathType": "Prefix", "backend": backend() }] } })
    };
    let tls: Vec<Value> = tls
        .iter()
        .map(|host| json!({ "hosts": [host], "secretName": "tls" }))
        .collect();
    json!({ "kind": "Ingress", "spec": { "rules": rules.iter().map(rule).collect::<Value>(), "tls": tls } })
}

fn annotated(mut object: Value, name: &str, value: &str) -> Value {
    object["metadata"]["annotations"][name] = value.into();
    object
}

/// Each listener is a protocol, a port and a hostname.
fn gateway(class: &str, listeners: &[(&str, u16, &str)]) -> Value {
    let listener = |(number, (protocol, port, host)): (usize, &(&str, u16, &str))| {
        json!({ "name": number.to_string(), "protocol": protocol, "port": port, "hostname": host,
            "tls": { "certificateRefs": [{ "name": "tls" }] }, "allowedRoutes": { "namespaces": { "from": "All" } } })
    };
    let listeners: Value = listeners.iter().enumerate().map(listener).collect();
    json!({ "kind": "Gateway", "spec": { "gatewayClassName": class, "listeners": listeners } })
}

/// To the Gateway `g` of a namespace.
fn route(namespace: &str, hosts: &[&str], path: &str) -> Value {
    let rule = json!({ "matches": [{ "path": { "value": path } }], "backendRefs": [{ "name": "web", "port": 80 }] });
    let parent = json!({ "namespace": namespace, "name": "g" });
    json!({ "kind": "HTTPRoute", "spec": { "parentRefs": [parent], "hostnames": hosts, "rules": [rule] } })
}

#[test]
fn a_host_that_is_only_named_goes_to_no_other_namespace() {
    let mut cluster = Cluster::default();
    let mut own = serving(&[], &["till.test"]);
    cluster
        .write("b/all", serving(&["/"], &[]))
        .write("a/i", own.clone());
    cluster.write("a/g", gateway("shared", &[("HTTP", 8080, "named.test")]));
    assert_eq!(
        [
            cluster.who(80, "till.test/"),
            cluster.who(443, "till.test/"),
            cluster.who(80, "named.test/")
        ],
        ["-"; 3]
    );
    own["spec"]["defaultBackend"] = backend();
    cluster.write("a/i", own);
    assert_eq!(
        [
            cluster.who(443, "till.test/"),
            cluster.who(443, "other.test/")
        ],
        ["a", "b"]
    );
    cluster.write(
        "b/all",
        annotated(
            serving(&["/"], &[]),
            "nginx.ingress.kubernetes.io/ssl-passthrough",
            "true",
        ),
    );
    assert_eq!(
        [
            cluster.who(443, "till.test/"),
            cluster.who(443, "named.test/")
        ],
        ["a", "a"]
    );
}

#[test]
fn a_listener_for_tcp_keeps_no_host_for_later() {
    let mut cluster = Cluster::default();
    cluster
        .write("b/g", gateway("shared", &[("TCP", 8443, "shop.test")]))
        .write("a/i", serving(&["*.test/"], &[]));
    cluster.write("b/g", gateway("shared", &[("HTTP", 80, "shop.test")]));
    assert_eq!(cluster.who(80, "shop.test/"), "a");
}

#[test]
fn a_wildcard_keeps_later_names_out_and_lends_its_certificate_only_to_guests() {
    let (mut cluster, wildcard) = (Cluster::default(), serving(&["*.test/"], &["*.test"]));
    cluster
        .write("b/early", serving(&["early.test/"], &[]))
        .write("a/i", wildcard.clone());
    cluster.write("b/late", serving(&["late.test/", "deep.late.test/"], &[]));
    assert_eq!(
        ["early.test/", "late.test/", "deep.late.test/"].map(|url| cluster.who(443, url)),
        ["b", "a", "b"]
    );
    assert!(
        cluster.certificates(443, "early.test").is_empty()
            && cluster.certificates(443, "deep.late.test").is_empty()
    );
    assert!(
        cluster
            .told("b")
            .starts_with("The host late.test is not served: another namespace has it")
    );

    // A guest has its host to itself.
    cluster
        .write("a/i", annotated(wildcard, SHARE_HOSTS, "*"))
        .write("c/i", serving(&["late.test/login"], &[]));
    assert_eq!(
        (
            cluster.who(443, "late.test/login"),
            cluster.certificates(443, "late.test")
        ),
        ("b", vec!["a/tls".into()])
    );
    assert!(cluster.certificates(443, "early.test").is_empty());
}

#[test]
fn only_the_owner_of_a_host_gets_a_certificate_by_acme() {
    let own_address = annotated(
        gateway(
            "own",
            &[("HTTPS", 443, "pay.test"), ("HTTPS", 443, "PAY.test")],
        ),
        ACME,
        "true",
    );
    for is_old in [false, true] {
        let mut cluster = Cluster {
            is_old,
            ..Cluster::default()
        };
        cluster
            .write("b/g", gateway("own", &[]))
            .write("a/i", annotated(serving(&["pay.test/"], &[]), ACME, "true"));
        cluster
            .write("b/g", own_address.clone())
            .plan
            .owners
            .clear();
        cluster.replan();
        assert_eq!(
            (cluster.ordered("pay.test"), cluster.ordered("PAY.test")),
            (vec!["a"], vec![])
        );
        assert!(
            cluster.told("b").starts_with("No certificate is ordered")
                && cluster.plan.gateways[0].listeners[0].is_served
        );
        assert_eq!(
            cluster
                .write("a/i", json!({ "kind": "Ingress" }))
                .ordered("pay.test"),
            ["b"]
        );
    }
}

#[test]
fn a_wrong_listener_stops_nobody() {
    for port in [443, 8443] {
        let mut cluster = Cluster::default();
        cluster.write("b/g", gateway("shared", &[("HTTP", 80, "b.test")]));
        cluster
            .write("a/g", gateway("shared", &[("HTTPS", port, "a.test")]))
            .write("a/r", route("a", &[], "/"));
        cluster
            .write("b/g", gateway("shared", &[("HTTP", port, "b.test")]))
            .plan
            .owners
            .clear();
        assert!(
            cluster.replan().frontend(port).is_some_and(|it| it.tls)
                && cluster.who(port, "a.test/") == "a"
        );
        assert_eq!(
            cluster.plan.gateways[0].listeners[0]
                .conflict
                .as_ref()
                .map(|it| it.reason),
            Some("ProtocolConflict")
        );
    }
}

#[test]
fn an_older_gateway_with_ten_times_the_ports_takes_none_that_is_served() {
    let mut cluster = Cluster::default();
    cluster
        .write("b/g", gateway("shared", &[]))
        .write("a/g", gateway("shared", &[("HTTP", 9999, "")]));
    for count in [63, 64, 640] {
        let listeners: Vec<_> = (0..count)
            .map(|number| ("HTTP", 8000 + number, ""))
            .collect();
        cluster
            .write("b/g", gateway("shared", &listeners))
            .restart();
        assert!(cluster.frontend(9999).is_some() && cluster.plan.table.frontends.len() == 64);
    }
}

#[test]
fn without_a_host_a_request_stays_with_the_rule_that_took_it_first() {
    let mut cluster = Cluster::default();
    cluster
        .write("b/i", serving(&["/b"], &[]))
        .write("a/i", serving(&["/"], &[]));
    cluster.write("b/i", serving(&["/b", "/login"], &[]));
    assert_eq!(
        ["x.test/b", "x.test/login", "x.test/"].map(|url| cluster.who(80, url)),
        ["b", "a", "a"]
    );
    assert!(cluster.told("b").contains("had its path first") && cluster.told("a").is_empty());
    cluster.write("a/i", annotated(serving(&["/"], &[]), SHARE_HOSTS, "b"));
    assert_eq!(
        (cluster.who(80, "x.test/login"), cluster.told("b")),
        ("b", "")
    );
}

#[test]
fn objects_without_records_keep_what_they_have() {
    let mut cluster = Cluster {
        is_old: true,
        ..Cluster::default()
    };
    cluster
        .write("a/i", serving(&["*.test/", "/"], &[]))
        .write("b/i", serving(&["b.test/", "/b"], &[]));
    cluster.write("c/g", gateway("shared", &[])).is_old = false;
    cluster.plan.owners.clear();
    cluster.write(
        "a/i",
        serving(&["*.test/", "/", "b.test/", "/b/login"], &[]),
    );
    cluster
        .write("b/i", serving(&["b.test/", "/b", "b.example/"], &[]))
        .plan
        .owners
        .clear();
    cluster.replan();
    assert_eq!(
        ["b.test/", "x.test/", "x.example/b/login", "x.example/"].map(|url| cluster.who(80, url)),
        ["b", "a", "b", "a"]
    );
}

#[test]
fn a_reservation_goes_before_what_is_served() {
    let mut cluster = Cluster::default();
    cluster.write(
        "b/i",
        annotated(
            serving(&["x.y.shop.test/", "pay.test/", "*.test/", "/"], &[]),
            ACME,
            "true",
        ),
    );
    cluster.reserve(json!({ "a": "*.shop.test, pay.test", "b": "blog.shop.test" }));
    assert_eq!(
        [
            "x.y.shop.test/",
            "new.shop.test/",
            "pay.test/",
            "blog.shop.test/"
        ]
        .map(|url| cluster.who(80, url)),
        ["-", "-", "-", "b"]
    );
    assert!(
        cluster
            .told("b")
            .contains("an administrator has reserved it")
            && cluster.plan.orders.is_empty()
    );

    // On the Gateway of a third namespace, under its certificate.
    cluster.write("c/g", gateway("shared", &[("HTTPS", 443, "*.shop.test")]));
    cluster
        .write("b/r", route("c", &["www.shop.test"], "/login"))
        .write("a/r", route("c", &["www.shop.test"], "/"));
    assert_eq!(
        (
            cluster.who(443, "www.shop.test/login"),
            cluster.certificates(443, "www.shop.test")
        ),
        ("a", vec!["c/tls".into()])
    );
    assert_eq!(cluster.certificates(443, "blog.shop.test"), ["b/i-tls"]);
    assert_eq!(cluster.reserve(json!({})).who(80, "pay.test/"), "b");
}

#[test]
fn reserved_hosts_keep_the_usual_ports_without_an_ingress() {
    let mut cluster = Cluster::default();
    assert!(cluster.replan().plan.table.frontends.is_empty());
    cluster.reserve(json!({ "a": "shop.test" }));
    assert_eq!(
        [80, 443].map(|port| cluster.frontend(port).map(|it| it.tls)),
        [Some(false), Some(true)]
    );
}

#[test]
fn a_host_is_handed_over_to_its_guest_and_not_to_an_earlier_rival() {
    let mut cluster = Cluster::default();
    cluster.write(
        "a/i",
        annotated(serving(&["x.test/"], &[]), SHARE_HOSTS, "c"),
    );
    cluster
        .write("b/i", serving(&["x.test/"], &[]))
        .write("c/i", serving(&["x.test/"], &[]));
    assert!(
        cluster
            .told("c")
            .starts_with("The path / of x.test gets no requests"),
        "{}",
        cluster.told("c")
    );
    cluster.restart().write("a/i", json!({ "kind": "Ingress" }));
    assert_eq!((cluster.who(80, "x.test/"), cluster.told("c")), ("c", ""));
}

#[test]
fn a_guest_takes_neither_the_owners_path_by_its_age_nor_the_whole_host_by_passthrough() {
    let mut cluster = Cluster::default();
    cluster.write("b/i", serving(&["b.test/"], &[])).write(
        "a/i",
        annotated(serving(&["x.test/"], &[]), SHARE_HOSTS, "b"),
    );
    assert_eq!(
        cluster
            .write("b/i", serving(&["x.test/"], &[]))
            .who(443, "x.test/"),
        "a"
    );
    cluster.write(
        "b/i",
        annotated(
            serving(&["x.test/blog"], &[]),
            "nginx.ingress.kubernetes.io/ssl-passthrough",
            "true",
        ),
    );
    assert_eq!(cluster.who(443, "x.test/"), "a");
    assert!(
        cluster
            .told("b")
            .starts_with("TLS is not passed through for the host x.test"),
        "{}",
        cluster.told("b")
    );
}

#[test]
fn an_open_gateway_does_not_share_the_hosts_of_its_namespaces_ingresses() {
    let mut cluster = Cluster::default();
    cluster
        .write("a/i", serving(&["x.test/"], &[]))
        .write("a/g", gateway("shared", &[("HTTP", 80, "")]));
    cluster.write("b/r", route("a", &["x.test", "y.test"], "/login"));
    assert_eq!(
        ["x.test/login", "y.test/login"].map(|url| cluster.who(80, url)),
        ["a", "b"]
    );
    cluster.write(
        "a/i",
        annotated(serving(&["x.test/"], &[]), SHARE_HOSTS, "b"),
    );
    assert_eq!(cluster.who(80, "x.test/login"), "b");
}

#[test]
fn a_listener_that_asks_for_a_protection_keeps_its_host_and_is_closed() {
    let open = gateway("shared", &[("HTTPS", 443, "x.test")]);
    let (mut validating, mut with_option) = (open.clone(), open.clone());
    validating["spec"]["tls"] = json!({ "frontend": {} });
    with_option["spec"]["listeners"][0]["tls"]["options"] =
        json!({ "konghq.com/tls-verify-client": "true" });
    for guarded in [
        validating,
        with_option,
        annotated(open.clone(), "konghq.com/plugins", "key"),
    ] {
        let mut cluster = Cluster::default();
        cluster
            .write("b/i", serving(&["/"], &[]))
            .write("a/g", open.clone())
            .write("a/r", route("a", &[], "/"));
        let is_closed = |cluster: &Cluster| {
            cluster
                .entry(443, "x.test/")
                .map(|it| it.rule.settings.closed)
        };
        assert_eq!(is_closed(&cluster), Some(false));
        assert_eq!(is_closed(cluster.write("a/g", guarded)), Some(true));
    }
}

#[test]
fn each_namespace_may_have_a_copy_of_a_wildcard_certificate() {
    let mut cluster = Cluster::default();
    cluster.write("c/all", serving(&["/"], &[]));
    cluster
        .write("a/i", serving(&["a.test/"], &["*.test"]))
        .write("b/i", serving(&["b.test/"], &["*.test"]));
    cluster.write("c/i", serving(&["c.test/"], &[]));
    assert_eq!(
        ["a.test/", "b.test/", "c.test/", "d.test/"].map(|url| cluster.who(443, url)),
        ["a", "b", "c", "-"]
    );
    let first = |name| {
        cluster
            .certificates(443, name)
            .into_iter()
            .next()
            .unwrap_or_default()
    };
    assert_eq!(
        ["a.test", "b.test", "c.test"].map(first),
        ["a/tls", "b/tls", ""]
    );
    cluster.write("d/i", serving(&["*.test/"], &["*.test"]));
    assert_eq!(
        ["a.test/", "b.test/", "c.test/", "d.test/"].map(|url| cluster.who(443, url)),
        ["a", "b", "c", "d"]
    );
    assert_eq!(
        [
            cluster.certificates(443, "a.test"),
            cluster.certificates(443, "d.test")
        ],
        [["a/tls"], ["d/tls"]]
    );
    assert!(cluster.plan.conflicts.is_empty());
}

#[test]
fn a_guest_without_a_certificate_keeps_that_of_a_wildcard_which_is_created_again() {
    let (mut cluster, mut guest) = (Cluster::default(), serving(&["b.test/"], &[]));
    let wildcard = annotated(serving(&["*.test/"], &["*.test"]), SHARE_HOSTS, "*");
    guest["spec"]["tls"] = json!([{ "hosts": ["b.test"] }]);
    cluster.write("a/i", wildcard.clone()).write("b/i", guest);
    cluster
        .write("a/i", json!({ "kind": "Ingress" }))
        .write("a/i", wildcard);
    assert_eq!(cluster.certificates(443, "b.test"), ["a/tls"]);

    cluster
        .reserve(json!({ "a": "*.test" }))
        .write("c/i", serving(&["b.test/"], &[]));
    assert!(
        cluster.told("c").contains("another namespace has it"),
        "{}",
        cluster.told("c")
    );
}

const HOSTS: [&str; 7] = [
    "",
    "x.test",
    "y.test",
    "*.test",
    "a.x.test",
    "*.x.test",
    "*.a.x.test",
];
const NAMES: [&str; 8] = [
    "x.test",
    "y.test",
    "z.test",
    "a.x.test",
    "b.x.test",
    "c.a.x.test",
    "d.c.b.x.test",
    "example",
];
const PATHS: [&str; 2] = ["/", "/p"];

/// An object's name and what an edit makes of it. `NAMESPACE` stands for the editor's.
fn edit() -> impl Strategy<Value = (&'static str, Value)> {
    use prop::sample::{select, subsequence};
    let sometimes = || prop::bool::weighted(0.2);
    let rules = prop::collection::vec((select(&HOSTS[..]), select(&PATHS[..])), 0..3);
    let flags = [sometimes(), sometimes(), sometimes(), sometimes()];
    let ingress = (rules, subsequence(&HOSTS[1..], 0..2), flags).prop_map(|(rules, tls, flags)| {
        let rules: Vec<String> = rules
            .iter()
            .map(|(host, path)| format!("{host}{path}"))
            .collect();
        let mut ingress = serving(&rules.iter().map(String::as_str).collect::<Vec<_>>(), &tls);
        let [acme, passthrough, is_foreign, has_default] = flags;
        ingress["spec"]["ingressClassName"] = if is_foreign { "other" } else { "keelson" }.into();
        ingress["spec"]["defaultBackend"] = json!(has_default.then(backend));
        let ingress = annotated(
            ingress,
            "nginx.ingress.kubernetes.io/ssl-passthrough",
            &passthrough.to_string(),
        );
        annotated(ingress, ACME, &acme.to_string())
    });
    let listener = (
        select(&["HTTP", "HTTPS", "HTTP", "HTTPS", "TCP", "UDP"][..]),
        select(&[80, 443, 8443][..]),
        select(&HOSTS[..]),
    );
    let class = select(&["shared", "shared", "own", "other"][..]);
    let set = (prop::collection::vec(listener.clone(), 0..3), any::<bool>()).prop_map(
        |(listeners, acme)| annotated(attached::set("infra", &listeners), ACME, &acme.to_string()),
    );
    let of_set = (subsequence(&HOSTS[1..], 0..2), select(&PATHS[..]))
        .prop_map(|(hosts, path)| attached::of_set(route("NAMESPACE", &hosts, path)));
    let gateway = (class, prop::collection::vec(listener, 0..3), any::<bool>()).prop_map(
        |(class, listeners, acme)| annotated(gateway(class, &listeners), ACME, &acme.to_string()),
    );
    let route = (subsequence(&HOSTS[1..], 0..2), select(&PATHS[..]))
        .prop_map(|(hosts, path)| route("NAMESPACE", &hosts, path));
    let deletion = select(&["Ingress", "Gateway", "ListenerSet", "HTTPRoute"][..])
        .prop_map(|kind| json!({ "kind": kind }));
    prop_oneof![
        3 => (select(&["g", "h"][..]), ingress),
        3 => (Just("g"), gateway),
        2 => (select(&["g", "h"][..]), route),
        2 => (Just("g"), set),
        2 => (select(&["g", "h"][..]), of_set),
        1 => (Just("g"), deletion),
    ]
}

/// Whether the namespace has the name only by a wildcard that it names for the certificate of other
/// hosts.
fn is_only_certified(cluster: &Cluster, namespace: &str, name: &str) -> bool {
    let wildcard = name
        .find('.')
        .map(|dot| format!("*{}", &name[dot..]))
        .unwrap_or_default();
    let mut own = cluster
        .plan
        .ingresses
        .iter()
        .filter(|it| *it.meta.key.namespace == *namespace);
    !cluster.plan.owners.contains_key(name) && own.any(|it| it.open_wildcards.contains(&*wildcard))
}

/// What each name that a namespace owns or serves gets, by that namespace.
fn outcomes(cluster: &Cluster) -> BTreeMap<String, (String, String)> {
    let mut all = BTreeMap::new();
    for (transport, port) in Transport::ALL
        .into_iter()
        .flat_map(|it| [80, 443, 8443].map(|port| (it, port)))
    {
        if let Some(forward) = cluster.forwarding.forwards.find(
            transport,
            ([192, 0, 2, 1], port).into(),
            &cluster.plan.table,
        ) {
            assert!(
                transport == Transport::Udp || cluster.frontend(port).is_none(),
                "port {port} is served twice"
            );
            all.insert(
                format!("{port}/{transport:?}"),
                (forward.namespace.to_string(), String::new()),
            );
        }
    }
    for name in NAMES {
        for namespace in cluster.ordered(name) {
            all.insert(
                format!("{name} by ACME"),
                (namespace.to_owned(), String::new()),
            );
        }
        for (port, path) in [80, 443, 8443]
            .into_iter()
            .flat_map(|port| PATHS.map(|path| (port, path)))
        {
            let (url, Some(frontend)) = (format!("{name}{path}"), cluster.frontend(port)) else {
                continue;
            };
            let (who, certificates) = (cluster.who(port, &url), cluster.certificates(port, name));
            if let Some(owner) = frontend.owners.find(crate::hosts::Pattern::exact(name)) {
                assert!(
                    who == "-" || *who == *owner.namespace,
                    "{who} serves {url} of {}",
                    owner.namespace
                );
                assert!(
                    certificates
                        .iter()
                        .all(|secret| secret.starts_with(&format!("{}/", owner.namespace)))
                );
                assert!(
                    cluster
                        .ordered(name)
                        .iter()
                        .all(|namespace| **namespace == *owner.namespace)
                );
                if owner.is_open && is_only_certified(cluster, &owner.namespace, name) {
                    all.insert(format!("{port} {url}"), ("-".to_owned(), String::new()));
                    continue;
                }
                all.insert(
                    format!("{port} {url}"),
                    (who.to_owned(), frontend.tls.to_string()),
                );
                for secret in certificates {
                    all.insert(
                        format!("{port} {name} under {secret}"),
                        (owner.namespace.to_string(), String::new()),
                    );
                }
            } else if frontend.passthrough(name).is_some()
                || cluster
                    .entry(port, &url)
                    .is_some_and(|it| !it.is_last_resort)
            {
                all.insert(
                    format!("{port} {url}"),
                    (who.to_owned(), format!("{} for any host", frontend.tls)),
                );
            }
        }
    }
    all
}

proptest! {
    #[test]
    fn no_edit_in_one_namespace_changes_what_the_working_objects_of_another_get(
        edits in prop::collection::vec((prop::sample::select(&["a", "b", "c"][..]), edit(), any::<bool>()), 1..25)
    ) {
        let mut cluster = Cluster::default();
        cluster.write("infra/g", attached::open(gateway("shared", &[("HTTP", 9000, "infra.example")])));
        for (editor, (name, object), restarts) in edits {
            let before = outcomes(&cluster);
            if restarts {
                prop_assert_eq!(&outcomes(cluster.restart()), &before);
                // The edit comes while everything is down.
                cluster.plan.owners.retain(|key, _| cluster.plan.contested.contains_key(&**key));
            }
            let object = serde_json::from_str(&object.to_string().replace("NAMESPACE", editor)).expect("an object");
            let after = outcomes(cluster.write(&format!("{editor}/{name}"), object));
            for (what, outcome) in before.iter().filter(|(_, (who, _))| who != editor && who != "-") {
                // A rule without a host is for the names that nobody has claimed.
                let is_any = |(_, how): &(String, String)| how.ends_with("for any host");
                let is_claimed_now = is_any(outcome) && after.get(what).is_some_and(|now| !is_any(now));
                prop_assert!(is_claimed_now || after.get(what) == Some(outcome), "{what}: {outcome:?}, then {:?}", after.get(what));
            }
        }
    }
}
