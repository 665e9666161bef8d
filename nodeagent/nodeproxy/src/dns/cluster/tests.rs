//! The Kubernetes DNS specification 1.1 as tables: queries and their responses.

use std::net::IpAddr;

use hickory_proto::rr::RecordType;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};
use simple_dns::{Packet, RCODE, ResourceRecord};

use super::super::request::Request;
use super::super::response::MAX_PACKET;
use super::super::tests::{data, packet};
use super::facts::{ServiceFacts, SliceFacts};
use super::index::Index;
use super::zone::{Found, Zone};

fn zone() -> Zone {
    Zone::new("cluster.local", vec![IpAddr::from([10, 96, 0, 10])], 7).expect("a zone")
}

fn put_service(index: &mut Index, name: &str, spec: Value) {
    let service: Service =
        serde_json::from_value(json!({ "metadata": {}, "spec": spec })).expect("a Service");
    index.set_service("shop", name, ServiceFacts::of(&service));
}

fn put_slice(index: &mut Index, service: &str, slice: &str, endpoints: Value, ports: Value) {
    let slice_object =
        json!({ "metadata": {}, "addressType": "IPv4", "endpoints": endpoints, "ports": ports });
    let object: EndpointSlice = serde_json::from_value(slice_object).expect("a slice");
    index.set_slice("shop", service, slice, Some(SliceFacts::of(&object)));
}

fn index() -> Index {
    let mut index = Index::default();
    index.is_complete = true;
    index.set_namespace("shop", true);
    let web = json!([{ "name": "http", "port": 80, "protocol": "TCP" }, { "name": "dns", "port": 53, "protocol": "UDP" }]);
    put_service(
        &mut index,
        "web",
        json!({ "clusterIP": "10.96.1.1", "clusterIPs": ["10.96.1.1"], "ports": web }),
    );
    put_slice(
        &mut index,
        "web",
        "web-x",
        json!([{ "addresses": ["10.244.0.5"] }]),
        web,
    );
    let dual = json!({ "clusterIPs": ["10.96.1.2", "fd00::2"], "ports": [{ "port": 80 }] });
    put_service(&mut index, "dual", dual);
    put_service(
        &mut index,
        "db",
        json!({ "clusterIP": "None", "ports": [{ "name": "sql", "port": 5432 }] }),
    );
    let endpoints = json!([
        { "addresses": ["10.244.0.7"], "hostname": "db-0", "conditions": { "ready": true } },
        { "addresses": ["10.244.1.8"], "conditions": {} },
        { "addresses": ["10.244.1.9"], "hostname": "db-2", "conditions": { "ready": false } },
    ]);
    put_slice(
        &mut index,
        "db",
        "db-x",
        endpoints,
        json!([{ "name": "sql", "port": 5432, "protocol": "TCP" }]),
    );
    put_service(&mut index, "portless", json!({ "clusterIP": "None" }));
    put_slice(
        &mut index,
        "portless",
        "portless-x",
        json!([{ "addresses": ["10.244.0.6"] }]),
        json!([]),
    );
    put_service(
        &mut index,
        "empty",
        json!({ "clusterIP": "None", "ports": [{ "port": 1 }] }),
    );
    put_service(
        &mut index,
        "outside",
        json!({ "type": "ExternalName", "externalName": "www.example.com" }),
    );
    let inside = json!({ "type": "ExternalName", "externalName": "web.shop.svc.cluster.local" });
    put_service(&mut index, "inside", inside);
    let circle = json!({ "type": "ExternalName", "externalName": "circle.shop.svc.cluster.local" });
    put_service(&mut index, "circle", circle);
    put_service(
        &mut index,
        "number",
        json!({ "type": "ExternalName", "externalName": "192.0.2.1" }),
    );
    index
}

/// `code: answers; authorities; additionals;`
fn ask(index: &Index, name: &str, kind: RecordType) -> String {
    let request = Request::read(&packet(name, kind, None)).expect("a question");
    let response = match zone().respond(index, &request) {
        Found::Response(response) => response,
        Found::Outside => return "outside".to_owned(),
        Found::Alias(alias) => {
            return format!(
                "alias of {}",
                String::from_utf8_lossy(alias.target.label(1))
            );
        }
    };
    let mut packet = Vec::new();
    response
        .write(&request, MAX_PACKET, 0, 0, &mut packet)
        .expect("written");
    let response = Packet::parse(&packet).expect("a readable answer");
    let asked = &response.questions[0].qname;
    assert_eq!(
        format!("{asked}."),
        name,
        "the name comes back as it was written"
    );
    let text = |record: &ResourceRecord<'_>| match record.name == *asked {
        true => data(record),
        false => format!("{}. {}", record.name, data(record)),
    };
    let parts = [
        &response.answers,
        &response.name_servers,
        &response.additional_records,
    ];
    let parts = parts.map(|records| records.iter().map(text).collect::<Vec<_>>().join(", ") + ";");
    let code = match response.rcode() {
        RCODE::NoError => "",
        RCODE::NameError => "no such name: ",
        _ => "failure: ",
    };
    format!("{code}{}", parts.join(" "))
}

#[test]
fn names_mean_what_the_specification_says() {
    use RecordType::{A, AAAA, CNAME, HTTPS, NS, PTR, SOA, SRV, TXT};
    const NO_DATA: &str = "; cluster.local. SOA ns.dns.cluster.local.; ;";
    const NO_NAME: &str = "no such name: ; cluster.local. SOA ns.dns.cluster.local.; ;";
    let index = index();
    let table = [
        ("web.shop.svc.cluster.local.", A, "10.96.1.1; ; ;"),
        ("wEb.SHOP.svc.cluster.local.", A, "10.96.1.1; ; ;"),
        ("web.shop.svc.cluster.local.", AAAA, NO_DATA),
        ("web.shop.svc.cluster.local.", HTTPS, NO_DATA),
        ("dual.shop.svc.cluster.local.", AAAA, "fd00::2; ; ;"),
        ("none.shop.svc.cluster.local.", A, NO_NAME),
        ("www.example.com.shop.svc.cluster.local.", A, NO_NAME),
        (
            "10-244-0-5.web.shop.svc.cluster.local.",
            A,
            "10.244.0.5; ; ;",
        ),
        (
            "_http._tcp.web.shop.svc.cluster.local.",
            SRV,
            "0 100 80 web.shop.svc.cluster.local.; ; web.shop.svc.cluster.local. 10.96.1.1;",
        ),
        ("_http._udp.web.shop.svc.cluster.local.", SRV, NO_NAME),
        ("_tcp.web.shop.svc.cluster.local.", A, NO_NAME),
        (
            "web.shop.svc.cluster.local.",
            SRV,
            "0 50 80 web.shop.svc.cluster.local., 0 50 53 web.shop.svc.cluster.local.; ; 10.96.1.1;",
        ),
        (
            "db.shop.svc.cluster.local.",
            A,
            "10.244.0.7, 10.244.1.8; ; ;",
        ),
        ("db-0.db.shop.svc.cluster.local.", A, "10.244.0.7; ; ;"),
        (
            "10-244-1-8.db.shop.svc.cluster.local.",
            A,
            "10.244.1.8; ; ;",
        ),
        ("db-2.db.shop.svc.cluster.local.", A, NO_NAME),
        (
            "_sql._tcp.db.shop.svc.cluster.local.",
            SRV,
            "0 50 5432 10-244-1-8.db.shop.svc.cluster.local., 0 50 5432 db-0.db.shop.svc.cluster.local.; ; \
             10-244-1-8.db.shop.svc.cluster.local. 10.244.1.8, db-0.db.shop.svc.cluster.local. 10.244.0.7;",
        ),
        ("portless.shop.svc.cluster.local.", A, "10.244.0.6; ; ;"),
        ("portless.shop.svc.cluster.local.", SRV, NO_DATA),
        ("empty.shop.svc.cluster.local.", A, NO_NAME),
        ("outside.shop.svc.cluster.local.", A, "alias of example"),
        (
            "outside.shop.svc.cluster.local.",
            CNAME,
            "CNAME www.example.com.; ; ;",
        ),
        (
            "inside.shop.svc.cluster.local.",
            A,
            "CNAME web.shop.svc.cluster.local., web.shop.svc.cluster.local. 10.96.1.1; ; ;",
        ),
        ("circle.shop.svc.cluster.local.", A, "failure: ; ; ;"),
        ("number.shop.svc.cluster.local.", A, NO_NAME),
        ("10-244-0-5.shop.pod.cluster.local.", A, "10.244.0.5; ; ;"),
        ("fd00--5.shop.pod.cluster.local.", AAAA, "fd00::5; ; ;"),
        ("10-244-0-5.nowhere.pod.cluster.local.", A, NO_NAME),
        ("10-244-0.shop.pod.cluster.local.", A, NO_NAME),
        ("shop.svc.cluster.local.", A, NO_DATA),
        ("nowhere.svc.cluster.local.", A, NO_NAME),
        ("svc.cluster.local.", A, NO_DATA),
        ("cluster.local.", A, "; SOA ns.dns.cluster.local.; ;"),
        ("other.cluster.local.", A, NO_NAME),
        ("cluster.local.", SOA, "SOA ns.dns.cluster.local.; ; ;"),
        (
            "cluster.local.",
            NS,
            "ns.dns.cluster.local.; ; ns.dns.cluster.local. 10.96.0.10;",
        ),
        ("ns.dns.cluster.local.", A, "10.96.0.10; ; ;"),
        ("dns-version.cluster.local.", TXT, "1.1.0; ; ;"),
        (
            "1.1.96.10.in-addr.arpa.",
            PTR,
            "web.shop.svc.cluster.local.; ; ;",
        ),
        (
            "7.0.244.10.in-addr.arpa.",
            PTR,
            "db-0.db.shop.svc.cluster.local.; ; ;",
        ),
        (
            "8.1.244.10.in-addr.arpa.",
            PTR,
            "10-244-1-8.db.shop.svc.cluster.local.; ; ;",
        ),
        ("5.0.244.10.in-addr.arpa.", PTR, "outside"),
        ("9.1.244.10.in-addr.arpa.", PTR, "outside"),
        ("www.example.com.", A, "outside"),
        ("notcluster.local.", A, "outside"),
        (".", NS, "outside"),
    ];
    for (name, kind, want) in table {
        assert_eq!(ask(&index, name, kind), want, "{name} {kind}");
        assert_eq!(ask(&index, name, kind), want, "{name} {kind}, asked again");
    }
    let ipv6 = "2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa.";
    assert_eq!(ask(&index, ipv6, PTR), "dual.shop.svc.cluster.local.; ; ;");
}

#[test]
fn the_index_forgets_what_is_gone() {
    let mut index = index();
    let name = "db.shop.svc.cluster.local.";
    assert_eq!(
        ask(&index, name, RecordType::A),
        "10.244.0.7, 10.244.1.8; ; ;"
    );
    let ports = json!([{ "name": "sql", "port": 5432, "protocol": "TCP" }]);
    put_slice(
        &mut index,
        "db",
        "db-y",
        json!([{ "addresses": ["10.244.0.7"] }]),
        ports,
    );
    index.set_slice("shop", "db", "db-x", None);
    assert_eq!(ask(&index, name, RecordType::A), "10.244.0.7; ; ;");
    let reverse = "7.0.244.10.in-addr.arpa.";
    assert_eq!(
        ask(&index, reverse, RecordType::PTR),
        "10-244-0-7.db.shop.svc.cluster.local.; ; ;"
    );
    // An address may have its new owner before the old one is gone.
    put_service(
        &mut index,
        "next",
        json!({ "clusterIP": "10.96.1.1", "ports": [{ "port": 80 }] }),
    );
    index.set_service("shop", "web", None);
    let reverse = "1.1.96.10.in-addr.arpa.";
    assert_eq!(
        ask(&index, reverse, RecordType::PTR),
        "next.shop.svc.cluster.local.; ; ;"
    );
}

#[test]
fn before_anything_is_known_nothing_is_denied() {
    let mut index = index();
    index.is_complete = false;
    assert_eq!(
        ask(&index, "web.shop.svc.cluster.local.", RecordType::A),
        "10.96.1.1; ; ;"
    );
    assert_eq!(
        ask(&index, "none.shop.svc.cluster.local.", RecordType::A),
        "failure: ; ; ;"
    );
}
