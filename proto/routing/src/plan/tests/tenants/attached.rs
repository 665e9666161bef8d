//! ListenerSets, TCPRoutes and UDPRoutes of several namespaces.

use super::*;

/// It takes ListenerSets from all namespaces.
pub fn open(mut gateway: Value) -> Value {
    gateway["spec"]["allowedListeners"] = json!({ "namespaces": { "from": "All" } });
    gateway
}

/// Returns a ListenerSet whose parent is the Gateway `g` in `namespace`.
pub fn set(namespace: &str, listeners: &[(&str, u16, &str)]) -> Value {
    let listeners = &gateway("", listeners)["spec"]["listeners"];
    json!({ "kind": "ListenerSet", "spec": { "parentRef": { "namespace": namespace, "name": "g" }, "listeners": listeners } })
}

pub fn of_set(mut route: Value) -> Value {
    route["spec"]["parentRefs"][0]["kind"] = "ListenerSet".into();
    route
}

fn port_route(kind: &str, backend: Value) -> Value {
    let parent = json!({ "namespace": "a", "name": "g" });
    json!({ "kind": kind, "spec": { "parentRefs": [parent], "rules": [{ "backendRefs": [backend] }] } })
}

impl Cluster {
    /// Returns, for each listener of a ListenerSet or a Gateway, the reason why it is not served,
    /// or `+` if it is.
    fn listeners(&self, kind: &str, namespace: &str) -> Vec<&str> {
        let mut all = self.plan.gateways.iter();
        let report = all
            .find(|it| it.gateway.kind() == kind && *it.gateway.meta.key.namespace == *namespace)
            .expect("ours");
        let problems = report
            .listeners
            .iter()
            .map(|own| report.rejected.as_ref().or(own.conflict.as_ref()));
        problems
            .map(|problem| problem.map_or("+", |it| it.reason))
            .collect()
    }

    /// The Service that gets a port of the nodes: `-` for no listener, and `!` for no valid
    /// backend.
    fn forwarded(&self, transport: Transport, port: u16) -> String {
        let forward = self.forwarding.forwards.find(
            transport,
            ([192, 0, 2, 1], port).into(),
            &self.plan.table,
        );
        let target = forward.map(|it| {
            it.backends
                .first()
                .and_then(|backend| backend.target.as_ref())
        });
        target.map_or("-".to_owned(), |target| {
            target.map_or("!".to_owned(), |it| it.service.to_string())
        })
    }
}

#[test]
fn a_listener_set_needs_its_gateways_consent_and_takes_no_host_by_its_age() {
    let (mut cluster, parent) = (
        Cluster::default(),
        gateway("shared", &[("HTTP", 80, "a.test")]),
    );
    cluster.write("a/g", parent.clone()).write(
        "b/g",
        set("a", &[("HTTP", 80, "b.test"), ("HTTP", 80, "c.test")]),
    );
    cluster
        .write("b/r", of_set(route("b", &[], "/")))
        .write("c/i", serving(&["c.test/"], &[]));
    assert_eq!(
        (
            cluster.listeners("ListenerSet", "b"),
            cluster.who(80, "b.test/")
        ),
        (vec!["NotAllowed"; 2], "-")
    );

    cluster.plan.owners.clear();
    cluster.write("a/g", open(parent));
    assert_eq!(
        cluster.listeners("ListenerSet", "b"),
        ["+", "HostnameConflict"]
    );
    assert_eq!(
        ["a.test/", "b.test/", "c.test/"].map(|url| cluster.who(80, url)),
        ["-", "b", "c"]
    );
    // A Gateway of the same name is not its parent, and gets none of its events.
    cluster.write("b/g", gateway("shared", &[("HTTP", 80, "d.test")]));
    assert_eq!(
        (
            cluster.listeners("Gateway", "b"),
            cluster.who(80, "d.test/")
        ),
        (vec!["+"], "-")
    );
}

#[test]
fn at_an_own_address_a_name_belongs_to_its_most_specific_listener() {
    let mut cluster = Cluster::default();
    cluster
        .write("a/g", open(gateway("own", &[("HTTPS", 443, "a.test")])))
        .write("c/g", set("a", &[]));
    cluster
        .write("b/g", set("a", &[("HTTPS", 443, "b.test")]))
        .write("b/r", of_set(route("b", &[], "/p")));
    let greedy = [
        ("HTTPS", 443, "a.test"),
        ("HTTPS", 443, "b.test"),
        ("TCP", 443, ""),
        ("HTTPS", 443, "*.test"),
    ];
    cluster.write("c/g", set("a", &greedy)).write(
        "c/r",
        of_set(route("c", &["a.test", "b.test", "*.test"], "/")),
    );
    assert_eq!(
        cluster.listeners("ListenerSet", "c"),
        [
            "HostnameConflict",
            "HostnameConflict",
            "ProtocolConflict",
            "+"
        ]
    );

    let frontend = &cluster.plan.table.frontends[&Site {
        address: Some([10, 96, 0, 1].into()),
        port: 443,
    }];
    for (host, path, expected) in [
        ("b.test", "/p", "b"),
        ("b.test", "/", "-"),
        ("a.test", "/", "-"),
        ("x.test", "/", "c"),
    ] {
        let found = frontend.route(host, path, &http::Request::new(()).into_parts().0);
        assert_eq!(
            found.map_or("-", |entry| &entry.rule.origin.key.namespace),
            expected,
            "{host}{path}"
        );
    }
    assert!(
        frontend
            .certificates("b.test")
            .map(|secret| &*secret.namespace)
            .eq(["b"])
    );
}

#[test]
fn a_port_of_the_nodes_goes_to_one_listener_and_its_traffic_to_the_first_route() {
    let mut cluster = Cluster::default();
    let mut own = gateway(
        "shared",
        &[
            ("TCP", 5432, ""),
            ("UDP", 5432, ""),
            ("TCP", 80, ""),
            ("UDP", 4790, ""),
        ],
    );
    own["spec"]["listeners"][0]["allowedRoutes"] = json!({ "namespaces": { "from": "All" } });
    cluster
        .write("b/g", gateway("shared", &[]))
        .write("a/g", own);
    cluster.write(
        "b/g",
        gateway("shared", &[("TCP", 5432, ""), ("HTTP", 5432, "b.test")]),
    );
    assert_eq!(
        cluster.listeners("Gateway", "a")[..3],
        ["+", "+", "ProtocolConflict"]
    );
    assert_eq!(
        cluster.listeners("Gateway", "b"),
        ["PortUnavailable", "ProtocolConflict"]
    );
    assert_eq!(
        [
            cluster.forwarded(Transport::Udp, 4790),
            cluster.forwarded(Transport::Tcp, 5432)
        ],
        ["-", "!"]
    );

    let (backend, mut elsewhere) = (
        json!({ "name": "db", "port": 5432 }),
        port_route("TCPRoute", json!({})),
    );
    elsewhere["spec"]["parentRefs"][0]["name"] = "other".into();
    cluster
        .write("b/r", elsewhere)
        .write("a/r", port_route("TCPRoute", backend.clone()));
    cluster.write("b/r", port_route("TCPRoute", backend.clone()));
    cluster.write(
        "a/r",
        port_route(
            "UDPRoute",
            json!({ "namespace": "b", "name": "dns", "port": 53 }),
        ),
    );
    assert_eq!(
        [
            cluster.forwarded(Transport::Tcp, 5432),
            cluster.forwarded(Transport::Udp, 5432)
        ],
        ["a/db", "!"]
    );
    let told = cluster.forwarding.routes.iter().map(|it| {
        it.conflict
            .as_ref()
            .or(it.unresolved.as_ref())
            .map(|it| it.reason)
    });
    assert_eq!(
        Vec::from_iter(told),
        [None, Some("RouteConflict"), Some("RefNotPermitted")]
    );

    // A route that is closed does not leave its port to the next one.
    let middleware = "traefik.ingress.kubernetes.io/router.middlewares";
    cluster.write(
        "a/r",
        annotated(port_route("TCPRoute", backend), middleware, "office-only"),
    );
    assert_eq!(cluster.forwarded(Transport::Tcp, 5432), "!");
}
