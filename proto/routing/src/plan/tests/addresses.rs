//! IngressClasses and Gateways with addresses of their own.

use super::closed::nginx;
use super::*;
use crate::SERVICE_TYPE;
use crate::addresses::{EXCLUSIVE, node_ports};
use crate::forward::Transport;

const NODE: [u8; 4] = [192, 0, 2, 1];
const PUBLIC: [u8; 4] = [192, 0, 2, 240];
const PRIVATE: [u8; 4] = [192, 0, 2, 241];

/// The Service of the owner whose UID is `uid`. One from an earlier release has no `mark`.
fn own_service(uid: &str, address: [u8; 4], mark: Option<&str>) -> Arc<Service> {
    let annotations = mark.map(|mark| json!({ EXCLUSIVE: mark }));
    let ports = json!([{ "port": 80, "nodePort": 30_000 + u16::from(address[3]) }]);
    let spec = json!({ "clusterIPs": [format!("10.96.0.{}", address[3])], "ports": ports });
    let status = json!({ "loadBalancer": { "ingress": [{ "ip": IpAddr::from(address) }] } });
    let service =
        json!({ "metadata": { "annotations": annotations }, "spec": spec, "status": status });
    object(&format!("kube-system/gateway-{uid}"), 0, service)
}

/// Each line is a namespace, a class, a host and a path. The Service is named after the class.
fn of_class(number: u8, line: &str, annotations: Value) -> Arc<Ingress> {
    let [namespace, class, host, path] = Vec::from_iter(line.split(' '))[..] else {
        panic!("{line}")
    };
    let backend = json!({ "service": { "name": class, "port": { "number": 80 } } });
    let rule = json!({ "host": host, "http": { "paths": [{ "path": path, "pathType": "Prefix", "backend": backend }] } });
    let spec = json!({ "ingressClassName": class, "rules": [rule] });
    object(
        &format!("{namespace}/i{number}"),
        9 - number,
        json!({ "metadata": { "annotations": annotations }, "spec": spec }),
    )
}

fn classes() -> [Arc<Class>; 2] {
    ["public", "private"].map(|name| {
        let metadata = json!({ "uid": name, "annotations": { SERVICE_TYPE: "LoadBalancer" } });
        object(
            name,
            50,
            json!({ "metadata": metadata, "spec": { "controller": CONTROLLER } }),
        )
    })
}

fn planned(ingresses: Vec<Arc<Ingress>>, services: Vec<Arc<Service>>) -> Plan {
    let mut objects = Objects {
        services,
        node_addresses: [NODE.into()].into(),
        ..with(ingresses)
    };
    objects
        .ingress_classes
        .extend(classes().map(|it| it.class.clone()));
    crate::plan::plan(
        &objects,
        &classes(),
        &Owners::new(),
        &Reservations::default(),
    )
}

fn both(mark: Option<&str>) -> Vec<Arc<Service>> {
    vec![
        own_service("public", PUBLIC, mark),
        own_service("private", PRIVATE, Some("true")),
    ]
}

/// Returns the Services that get a request at the node's, the public and the private address: `-`
/// for none, and `!` if it is closed.
fn served(plan: &Plan, host: &str, path: &str) -> String {
    let (request, ()) = http::Request::new(()).into_parts();
    let at = |address: [u8; 4]| {
        let frontend = &plan.table.frontends[&plan.table.site(address.into(), 80)];
        let Some(entry) = frontend.route(host, path, &request) else {
            return "-".to_owned();
        };
        let names = entry
            .rule
            .backends
            .iter()
            .flat_map(|it| &it.target)
            .map(|it| &*it.service.name);
        if entry.rule.settings.closed {
            "!".to_owned()
        } else {
            Vec::from_iter(names).join("+")
        }
    };
    [NODE, PUBLIC, PRIVATE].map(at).join(" ")
}

#[test]
fn a_class_is_served_at_its_address_alone_unless_it_shared_that_before() {
    let lines = [
        "n keelson a.test /",
        "n public b.test /",
        "n private c.test /",
    ];
    let ingresses = Vec::from_iter(
        (0..)
            .zip(lines)
            .map(|(number, line)| of_class(number, line, json!({}))),
    );
    for (services, expected) in [
        (
            both(Some("true")),
            ["keelson - -", "- public -", "- - private"],
        ),
        (
            both(None),
            ["keelson keelson -", "public public -", "- - private"],
        ),
        (
            both(Some("false")),
            ["keelson keelson -", "public public -", "- - private"],
        ),
        // Before the controller has made the Services, and without pools.
        (Vec::new(), ["keelson keelson keelson", "- - -", "- - -"]),
        (
            vec![own_service("private", NODE, Some("true"))],
            ["keelson keelson keelson", "- - -", "- - -"],
        ),
    ] {
        let plan = planned(ingresses.clone(), services);
        assert_eq!(
            ["a.test", "b.test", "c.test"].map(|host| served(&plan, host, "/")),
            expected
        );
    }
    let empty = planned(ingresses[..1].to_vec(), both(Some("true")));
    assert_eq!(
        served(&empty, "a.test", "/"),
        "keelson - -",
        "a class without Ingresses serves nothing"
    );
    assert_eq!(
        node_ports(&classes(), &both(None)),
        [(30_241, [10, 96, 0, 241].into())]
    );
}

#[test]
fn a_host_has_one_owner_in_all_classes_but_they_share_no_rules() {
    let with_host = |second: &str, annotations| {
        planned(
            vec![
                of_class(0, "n public a.test /", json!({})),
                of_class(1, second, annotations),
            ],
            both(Some("true")),
        )
    };
    assert_eq!(
        served(
            &with_host("n private a.test /admin", json!({})),
            "a.test",
            "/admin"
        ),
        "- public private"
    );
    for second in [
        "other public a.test /admin",
        "other private a.test /admin",
        "other public *.test /admin",
    ] {
        assert_eq!(
            served(&with_host(second, json!({})), "a.test", "/admin"),
            "- public -",
            "{second}"
        );
    }
    let canary = || nginx(&[("canary", "true"), ("canary-weight", "100")]);
    assert_eq!(
        served(&with_host("n public a.test /", canary()), "a.test", "/"),
        "- public+public -"
    );
    assert_eq!(
        served(&with_host("n private a.test /", canary()), "a.test", "/"),
        "- public -"
    );
}

#[test]
fn a_sign_on_at_the_own_host_needs_its_server_in_the_same_class() {
    for (server, expected) in [
        ("n private a.test /oauth2", "- - private"),
        ("n public a.test /oauth2", "- - !"),
    ] {
        let protected = of_class(
            0,
            "n private a.test /app",
            nginx(&[("auth-url", "https://$host/oauth2/auth")]),
        );
        let plan = planned(
            vec![protected, of_class(1, server, json!({}))],
            both(Some("true")),
        );
        assert_eq!(served(&plan, "a.test", "/app"), expected);
    }
}

#[test]
fn the_other_ports_of_a_gateways_address_serve_nothing() {
    let gateway = |name: &str, addresses: Value, protocol: &str, port: u16| {
        let listeners = json!([{ "name": "l", "protocol": protocol, "port": port }]);
        let spec =
            json!({ "gatewayClassName": "c", "addresses": addresses, "listeners": listeners });
        object(
            &format!("n/{name}"),
            5,
            json!({ "metadata": { "uid": name }, "spec": spec }),
        )
    };
    for (mark, is_shared) in [(Some("true"), false), (None, true)] {
        let objects = Objects {
            gateway_classes: vec![object(
                "c",
                9,
                json!({ "spec": { "controllerName": CONTROLLER } }),
            )],
            gateways: vec![
                gateway(
                    "own",
                    json!([{ "value": IpAddr::from(PUBLIC) }]),
                    "HTTP",
                    8080,
                ),
                gateway("shared", json!([]), "UDP", 7000),
            ],
            services: vec![own_service("own", PUBLIC, mark)],
            ..with(vec![of_class(0, "n keelson a.test /", json!({}))])
        };
        let mut plan = plan(&objects, &Owners::new());
        assert_eq!(
            served(&plan, "a.test", "/"),
            if is_shared {
                "keelson keelson keelson"
            } else {
                "keelson - keelson"
            }
        );
        let forwards = plan_forwards(&objects, &[], &mut plan).forwards;
        let is_forwarded = |address| {
            forwards
                .find(Transport::Udp, (address, 7000).into(), &plan.table)
                .is_some()
        };
        assert_eq!([NODE, PUBLIC].map(is_forwarded), [true, is_shared]);
    }
}
