//! Tests of which namespace gets certificates for which names, and of when each step runs.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use keelson_client::ObjectKey;
use keelson_host_claims::record::stamp;
use keelson_host_claims::reservations::Reservations;
use keelson_routing::plan::{Objects, Owners, Plan};
use keelson_routing::{ACME, CONTROLLER, SHARE_HOSTS};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::credentials::Credentials;
use super::record::{Kept, OpenOrder, Record};
use super::requests::{self, Proof};
use super::schedule::{self, Slots, Step, Target, Usage};
use super::settings::Settings;
use super::time::{HOUR, MINUTE, WEEK};

fn parsed<K: DeserializeOwned>(object: &Value) -> K {
    serde_json::from_str(&object.to_string()).expect("an object")
}

const RFC_2136: [(&str, &str); 4] = [
    ("domains", "Corp.test., lab.test"),
    ("server", "ns.test"),
    ("tsig-name", "acme"),
    ("tsig-secret", "c2VjcmV0\n"),
];

fn settings(dns: &[(&str, &str)]) -> Settings {
    let data: BTreeMap<_, _> = dns
        .iter()
        .map(|(key, value)| (key, ByteString(value.as_bytes().to_vec())))
        .collect();
    let metadata = json!({ "namespace": "kube-system", "name": "keelson-acme-dns" });
    let secret: Credentials = parsed(&json!({ "metadata": metadata, "data": data }));
    let limits = json!({ "directory": "https://ca.test", "orders-per-namespace": "3", "certificates-per-namespace": "2" });
    Settings::read(Some(&parsed(&json!({ "data": limits }))), &[&secret])
}

/// Ingresses in the order of their creation: the namespace, the hosts of the rules, those of
/// `spec.tls`, and with whom it shares them.
fn objects(ingresses: &[[&str; 4]]) -> Objects {
    let class = json!({ "metadata": { "name": "ours" }, "spec": { "controller": CONTROLLER } });
    let mut objects = Objects {
        ingress_classes: vec![parsed(&class)],
        ..Objects::default()
    };
    for (second, [namespace, hosts, tls, shares]) in (1..).zip(ingresses) {
        let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
        let http = json!({ "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] });
        let rules: Vec<Value> = hosts
            .split_whitespace()
            .map(|host| json!({ "host": host, "http": http }))
            .collect();
        let tls = json!([{ "secretName": "tls", "hosts": Vec::from_iter(tls.split_whitespace()) }]);
        let mut ingress = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": { "namespace": namespace, "name": "web", "annotations": { ACME: "true", SHARE_HOSTS: shares } },
            "spec": { "ingressClassName": "ours", "rules": rules, "tls": tls } });
        stamp(
            &mut ingress,
            None,
            jiff::Timestamp::from_second(second).expect("a time"),
        );
        objects.ingresses.push(parsed(&ingress));
    }
    objects
}

fn plan(ingresses: &[[&str; 4]], reserved: &[(&str, &str)]) -> Plan {
    let reserved: BTreeMap<String, String> = reserved
        .iter()
        .map(|(key, it)| ((*key).into(), (*it).into()))
        .collect();
    keelson_routing::plan::plan(
        &objects(ingresses),
        &[],
        &Owners::new(),
        &Reservations::parse(&reserved, &Reservations::default()).0,
    )
}

/// What the namespace `a` gets, and how.
fn granted(ingresses: &[[&str; 4]], reserved: &[(&str, &str)]) -> String {
    let plan = plan(ingresses, reserved);
    let requests = requests::of(&plan, &settings(&RFC_2136));
    let hosts = requests[&ObjectKey::new("a", "tls")].hosts.iter();
    let how = |proof: &Proof| {
        if matches!(proof, Proof::Http) {
            "HTTP"
        } else {
            "DNS"
        }
    };
    hosts
        .map(|(host, proof)| format!("{host} by {}", how(proof)))
        .collect::<Vec<_>>()
        .join(", ")
}

#[test]
fn dns_is_only_for_the_owner_of_a_name_in_the_administrators_domains() {
    let own = ["a", "x.corp.test notcorp.test", "", ""];
    assert_eq!(
        granted(&[own], &[]),
        "notcorp.test by HTTP, x.corp.test by DNS"
    );
    assert_eq!(
        granted(&[["b", "x.corp.test", "", ""], own], &[]),
        "notcorp.test by HTTP"
    );
    assert_eq!(
        granted(&[["b", "*.corp.test", "", ""], own], &[]),
        "notcorp.test by HTTP"
    );
    assert_eq!(
        granted(&[own], &[("b", "*.corp.test")]),
        "notcorp.test by HTTP"
    );
    assert_eq!(
        granted(&[["b", "x.corp.test", "", "a"], own], &[]),
        "notcorp.test by HTTP, x.corp.test by HTTP"
    );
}

#[test]
fn a_wildcard_is_only_for_its_owner_and_covers_no_host_of_another_namespace() {
    let (own, other, wildcard) = (
        ["a", "*.corp.test", "", ""],
        ["b", "x.corp.test", "", ""],
        "*.corp.test by DNS",
    );
    assert_eq!(granted(&[own, other], &[]), wildcard);
    assert_eq!(granted(&[other, own], &[]), "");
    assert_eq!(
        granted(&[["b", "y.x.corp.test corp.test", "", ""], own], &[]),
        wildcard
    );
    assert_eq!(granted(&[own], &[("b", "x.corp.test")]), "");
    assert_eq!(
        granted(&[own], &[("a", "*.corp.test"), ("b", "x.corp.test")]),
        ""
    );
    assert_eq!(granted(&[["a", "*.web.test", "", ""]], &[]), "");

    // A guest neither gets the wildcard, nor keeps its owner from it.
    assert_eq!(granted(&[["b", "*.corp.test", "", "a"], own], &[]), "");
    let sharing = ["a", "*.corp.test", "", "*"];
    assert_eq!(
        (
            granted(&[sharing, other], &[]),
            granted(&[other, sharing], &[])
        ),
        (wildcard.into(), String::new())
    );

    // Named only for the certificate, it keeps nobody from the names under it.
    let open = ["a", "x.corp.test", "*.corp.test x.corp.test", ""];
    assert_eq!(granted(&[open], &[]), "x.corp.test by DNS");
    assert_eq!(granted(&[open], &[("a", "*.corp.test")]), wildcard);
}

#[test]
fn a_gateway_gets_the_wildcard_of_its_listener_unless_another_namespace_was_there_first() {
    let granted = |others: &[[&str; 4]]| {
        let tls = json!({ "mode": "Terminate", "certificateRefs": [{ "group": "", "kind": "Secret", "name": "tls" }] });
        let listener = json!({ "name": "web", "protocol": "HTTPS", "port": 443, "hostname": "*.corp.test", "tls": tls });
        let mut gateway = json!({ "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
            "metadata": { "namespace": "a", "name": "public", "annotations": { ACME: "true" } },
            "spec": { "gatewayClassName": "ours", "listeners": [listener] } });
        stamp(
            &mut gateway,
            None,
            jiff::Timestamp::from_second(100).expect("a time"),
        );
        let class =
            json!({ "metadata": { "name": "ours" }, "spec": { "controllerName": CONTROLLER } });
        let objects = Objects {
            gateway_classes: vec![parsed(&class)],
            gateways: vec![parsed(&gateway)],
            ..objects(others)
        };
        let plan =
            keelson_routing::plan::plan(&objects, &[], &Owners::new(), &Reservations::default());
        requests::of(&plan, &settings(&RFC_2136))[&ObjectKey::new("a", "tls")].describe("ca")
    };
    assert_eq!(
        [granted(&[]), granted(&[["b", "x.corp.test", "", ""]])],
        ["ca *.corp.test", "ca"]
    );
}

#[test]
fn a_certificate_stays_while_its_wildcard_is_denied_and_goes_when_hosts_or_the_directory_change() {
    let (plan, key) = (
        plan(&[["a", "*.corp.test x.corp.test", "", ""]], &[]),
        ObjectKey::new("a", "tls"),
    );
    let is_met = |dns, ordered| requests::of(&plan, &settings(dns))[&key].is_met_by(ordered, "ca");
    assert!(
        is_met(&RFC_2136, "ca *.corp.test")
            && is_met(&[], "ca *.corp.test")
            && is_met(&[], "ca x.corp.test")
    );
    for ordered in [
        "ca x.corp.test",
        "other *.corp.test",
        "ca *.corp.test gone.test",
        "replace",
    ] {
        assert!(!is_met(&RFC_2136, ordered), "{ordered}");
    }
}

#[test]
fn a_mistake_in_the_credentials_names_the_key_and_not_its_value() {
    assert_eq!(settings(&RFC_2136).providers[0].mistake(), None);
    for key in [
        "domains",
        "server",
        "tsig-secret",
        "tsig-algorithm",
        "name-servers",
        "cloudflare-token",
    ] {
        let settings = settings(&[&RFC_2136[..], &[(key, "hunter2!")]].concat());
        assert!(
            settings.providers[0]
                .mistake()
                .is_some_and(|it| it.contains(key) && !it.contains("hunter")),
            "{key}"
        );
    }
}

#[test]
fn a_certificate_that_is_kept_is_stored_and_not_ordered_again() {
    let kept = |stored| Record {
        certificate: Some(Kept {
            expires: WEEK,
            stored,
            ..Kept::default()
        }),
        ..Record::default()
    };
    let needed = |record: &Record, is_due, has_kept, now| {
        schedule::needed(record, &[Target { is_due, has_kept }], now)
    };
    assert_eq!(
        needed(&kept(None), true, false, WEEK - 1),
        Some(Step::Store)
    );
    assert_eq!(needed(&kept(None), false, false, 0), Some(Step::Store));
    assert_eq!(needed(&kept(Some(0)), true, false, 0), Some(Step::Store));
    assert_eq!(needed(&kept(Some(0)), false, true, 0), None);
    assert_eq!(needed(&kept(Some(0)), true, true, 0), Some(Step::Order));
    assert_eq!(needed(&kept(None), true, false, WEEK), Some(Step::Order));
    let open = Record {
        order: Some(OpenOrder::default()),
        ..Record::default()
    };
    assert_eq!(needed(&open, false, false, 0), Some(Step::Order));
    assert_eq!(schedule::remembered_until(&kept(None)), WEEK);
}

#[test]
fn an_edit_ends_the_back_off_but_not_the_servers_retry_after() {
    let mut record = Record::default();
    let mut fail = |retry_after| {
        schedule::note_failure(&mut record, String::new(), retry_after, "before", 0);
        let stored: Record = parsed(&json!(record));
        ["before", "edited"].map(|inputs| schedule::earliest_order(&stored, inputs, 0))
    };
    assert_eq!(
        [fail(None), fail(None), fail(Some(HOUR))],
        [[MINUTE, 0], [2 * MINUTE, 0], [HOUR, HOUR]]
    );
    assert_eq!((0..100).map(|_| fail(Some(1))).last(), Some([6 * HOUR, 1]));
}

#[test]
fn certificates_that_are_due_at_once_come_ever_more_slowly() {
    let mut record = Record::default();
    let mut issue = || {
        schedule::note_issued(&mut record, 12 * WEEK, 0);
        record.next_order
    };
    assert_eq!([issue(), issue(), issue()], [0, MINUTE, 2 * MINUTE]);
}

#[test]
fn a_namespace_uses_up_only_its_own_share_of_the_servers_limits() {
    let (server, mut usage) = (settings(&[]).server.expect("a directory"), Usage::default());
    let new = |namespace: &str, host: &str| Record {
        namespace: namespace.into(),
        hosts: vec![host.into()],
        ..Record::default()
    };
    let mut until = |record: &Record| {
        usage
            .check(record, &server)
            .map(|()| usage.take(record, 0))
            .err()
            .map(|(until, _)| until)
    };
    assert_eq!(
        ["x.corp.test", "*.y.corp.test", "corp.test"].map(|host| until(&new("a", host))),
        [None, None, Some(WEEK)]
    );
    let renewal = Record {
        first_issued: Some(-WEEK),
        ..new("a", "old.corp.test")
    };
    assert_eq!(
        [until(&renewal), until(&new("a", "lab.test"))],
        [None, Some(3 * HOUR)]
    );
    assert_eq!(
        until(&Record {
            order: Some(OpenOrder::default()),
            ..renewal
        }),
        None
    );
    assert_eq!(until(&new("b", "z.corp.test")), None);
}

#[test]
fn namespaces_whose_jobs_hang_leave_room_for_others() {
    let (mut slots, mut started) = (Slots::default(), 0);
    for namespace in ["a", "b", "c", "d"]
        .iter()
        .flat_map(|namespace| [namespace; 100])
    {
        if slots.has_room(namespace) {
            slots.take(namespace);
            started += 1;
        }
    }
    assert_eq!((started, slots.has_room("modest")), (10, true));
}
