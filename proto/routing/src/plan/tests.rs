mod addresses;
mod closed;
mod sign_ons;
mod tenants;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::table::Site;
use crate::{ACME, CONTROLLER, GATEWAY_GROUP, SHARE_HOSTS};

/// `key` is `namespace/name`, and `age` in seconds below a minute.
fn object<K: DeserializeOwned>(key: &str, age: u8, mut object: Value) -> Arc<K> {
    let (namespace, name) = key.split_once('/').unwrap_or(("", key));
    let created = format!("2026-01-01T00:00:{:02}Z", 59 - age);
    for (field, value) in [
        ("namespace", namespace),
        ("name", name),
        ("creationTimestamp", &created),
    ] {
        object["metadata"][field] = value.into();
    }
    Arc::new(serde_json::from_str(&object.to_string()).expect("an object"))
}

/// Each rule is a host, a path and its type.
fn ingress(key: &str, age: u8, annotations: Value, rules: &[(&str, &str, &str)]) -> Arc<Ingress> {
    let rule = |(host, path, kind): &(&str, &str, &str)| {
        let backend =
            json!({ "service": { "name": format!("{host}{path}"), "port": { "number": 80 } } });
        json!({ "host": host, "http": { "paths": [{ "path": path, "pathType": kind, "backend": backend }] } })
    };
    let rules: Vec<Value> = rules.iter().map(rule).collect();
    object(
        key,
        age,
        json!({ "metadata": { "annotations": annotations }, "spec": { "rules": rules } }),
    )
}

fn class(name: &str, age: u8, controller: &str, default: bool) -> Arc<IngressClass> {
    let annotations = json!({ "ingressclass.kubernetes.io/is-default-class": default.to_string() });
    object(
        name,
        age,
        json!({ "metadata": { "annotations": annotations }, "spec": { "controller": controller } }),
    )
}

fn with(ingresses: Vec<Arc<Ingress>>) -> Objects {
    Objects {
        ingress_classes: vec![class("keelson", 50, CONTROLLER, true)],
        ingresses,
        ..Objects::default()
    }
}

/// The Service that gets a request on port 80: `-` for none, and `!` for an invalid one.
fn service(plan: &Plan, url: &str) -> String {
    let (request, ()) = http::Request::get(format!("http://{url}"))
        .body(())
        .expect("a request")
        .into_parts();
    let frontend = &plan.table.frontends[&Site {
        address: None,
        port: 80,
    }];
    let Some(entry) = frontend.route(
        request.uri.host().expect("a host"),
        request.uri.path(),
        &request,
    ) else {
        return "-".to_owned();
    };
    entry.rule.backends[0]
        .target
        .as_ref()
        .map_or("!".to_owned(), |target| target.service.to_string())
}

/// Plans without classes of our own and without reservations.
fn plan(objects: &Objects, owners: &Owners) -> Plan {
    super::plan(objects, &[], owners, &Reservations::default())
}

#[test]
fn hosts_and_paths_match_as_the_ingress_api_says() {
    let rules = [
        ("a.test", "/", "Prefix"),
        ("a.test", "/foo/", "Prefix"),
        ("a.test", "/foo", "Exact"),
        ("a.test", "/im", "ImplementationSpecific"),
        ("*.b.test", "/", "Prefix"),
    ];
    let plan = plan(
        &with(vec![ingress("n/i", 1, json!({}), &rules)]),
        &Owners::new(),
    );
    for (url, expected) in [
        ("a.test/foo", "n/a.test/foo"),
        ("a.test/foo/x", "n/a.test/foo/"),
        ("a.test/foobar", "n/a.test/"),
        ("a.test/images", "n/a.test/im"),
        ("x.b.test/", "n/*.b.test/"),
        ("y.x.b.test/", "-"),
        ("b.test/", "-"),
    ] {
        assert_eq!(service(&plan, url), expected, "{url}");
    }
}

#[test]
fn an_ingress_without_a_class_is_ours_only_while_our_class_is_the_default() {
    let mut objects = with(vec![ingress(
        "n/i",
        1,
        json!({}),
        &[("a.test", "/", "Prefix")],
    )]);
    assert_eq!(plan(&objects, &Owners::new()).table.frontends.len(), 2);
    objects
        .ingress_classes
        .push(class("traefik", 3, "traefik.io/ingress-controller", true));
    assert!(plan(&objects, &Owners::new()).table.frontends.is_empty());
    objects.ingress_classes = vec![class("keelson", 50, CONTROLLER, false)];
    assert!(plan(&objects, &Owners::new()).table.frontends.is_empty());
}

#[test]
fn a_host_stays_with_its_namespace_unless_that_shares_it() {
    let shop = |annotations| ingress("shop/i", 5, annotations, &[("a.test", "/shop", "Prefix")]);
    let first = plan(&with(vec![shop(json!({}))]), &Owners::new());
    // An older Ingress is edited to name the host, and takes all other hosts too.
    let rules = [("a.test", "/shop/login", "Exact"), ("", "/", "Prefix")];
    let other = ingress("other/i", 9, json!({ ACME: "true" }), &rules);
    let second = plan(&with(vec![other.clone(), shop(json!({}))]), &first.owners);
    for (url, expected) in [
        ("a.test/shop/login", "shop/a.test/shop"),
        ("a.test/x", "-"),
        ("b.test/x", "other//"),
    ] {
        assert_eq!(service(&second, url), expected, "{url}");
    }
    assert_eq!(second.contested["a.test"], "shop");
    assert!(second.conflicts.contains_key(&other.origin) && second.orders.is_empty());

    let shared = plan(
        &with(vec![
            other.clone(),
            shop(json!({ SHARE_HOSTS: "x, other" })),
        ]),
        &second.owners,
    );
    assert_eq!(
        service(&shared, "a.test/shop/login"),
        "other/a.test/shop/login"
    );
    let alone = plan(&with(vec![other]), &second.owners);
    assert_eq!(
        alone.orders[&ObjectKey::new("other", "i-tls")].hosts,
        ["a.test".into()].into()
    );
}

#[test]
fn routes_attach_by_section_namespace_and_hostname_and_need_grants() {
    let listeners = json!([
        { "name": "own", "protocol": "HTTP", "port": 80, "hostname": "own.test" },
        { "name": "all", "protocol": "HTTP", "port": 80, "hostname": "*.apps.test",
          "allowedRoutes": { "namespaces": { "from": "All" } } },
        { "name": "mixed", "protocol": "TLS", "port": 80, "tls": { "mode": "Passthrough" } },
        { "name": "api", "protocol": "HTTP", "port": 6443 },
    ]);
    let route = |key, section, host| {
        let parent = json!({ "name": "g", "namespace": "infra", "sectionName": section });
        let rules = json!([{ "backendRefs": [{ "name": "web", "namespace": "far", "port": 80 }] }]);
        object::<Route>(
            key,
            1,
            json!({ "spec": { "parentRefs": [parent], "hostnames": [host], "rules": rules } }),
        )
    };
    let mut objects = Objects {
        gateway_classes: vec![object(
            "c",
            9,
            json!({ "spec": { "controllerName": CONTROLLER } }),
        )],
        gateways: vec![object(
            "infra/g",
            5,
            json!({ "spec": { "gatewayClassName": "c", "listeners": listeners } }),
        )],
        routes: vec![
            route("app/a", "all", "*.test"),
            route("app/b", "own", "own.test"),
            route("app/c", "all", "apps.test"),
            route("app/d", "none", "x.apps.test"),
        ],
        ..Objects::default()
    };
    let denied = plan(&objects, &Owners::new());
    let reasons: Vec<_> = denied
        .routes
        .iter()
        .map(|it| it.parents[0].1.as_ref().map_or("", |it| it.reason))
        .collect();
    assert_eq!(
        reasons,
        [
            "",
            "NotAllowedByListeners",
            "NoMatchingListenerHostname",
            "NoMatchingParent"
        ]
    );
    let listeners: Vec<_> = denied.gateways[0]
        .listeners
        .iter()
        .map(|it| (it.is_served, it.attached_routes))
        .collect();
    assert_eq!(listeners, [(true, 0), (true, 1), (false, 0), (false, 0)]);
    assert_eq!(
        [
            service(&denied, "x.y.apps.test/"),
            service(&denied, "own.test/")
        ],
        ["!", "-"]
    );

    let from = json!([{ "group": GATEWAY_GROUP, "kind": "HTTPRoute", "namespace": "app" }]);
    objects.grants.push(object(
        "far/g",
        1,
        json!({ "spec": { "from": from, "to": [{ "kind": "Service" }] } }),
    ));
    assert_eq!(
        service(&plan(&objects, &Owners::new()), "x.apps.test/"),
        "far/web"
    );
}
