//! A program that was written against the first release, by the names that it had.

use std::net::IpAddr;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Node, Pod};
use nodeagent::node::{capacity, cni_config, heartbeat, pressure, routes, watch::Network};
use nodeagent::pods::{backoff, dns, security, spec};
use nodeagent::{eviction, images};
use serde_json::json;

#[test]
fn a_pod_is_read() {
    let pod: Pod = serde_json::from_value(json!({ "spec": {
        "containers": [{ "name": "a" }],
        "securityContext": { "runAsUser": 7 },
        "dnsPolicy": "None",
        "dnsConfig": { "searches": ["example"] },
    } }))
    .expect("a pod");
    assert_eq!(spec::grace_seconds(&pod, None), 30);
    assert_eq!(security::merged(&pod, &spec::app_containers(&pod)[0]).run_as_user, Some(7));
    assert_eq!(dns::config(&pod, &Default::default(), &Default::default()).searches, ["example"]);
    assert_eq!(backoff::go_duration(SignedDuration::from_secs(80)), "1m20s");
}

#[test]
fn the_machine_is_read() {
    let root = std::env::temp_dir();
    let machine = capacity::Machine::read(&root).expect("readings");
    assert_eq!(capacity::meminfo("MemTotal").ok(), Some(machine.memory_bytes));
    let thresholds = pressure::Thresholds::parse(&["memory.available<1Pi".to_owned()]).expect("thresholds");
    assert!(pressure::read(&root, &thresholds).expect("readings").memory);
}

#[test]
fn the_network_is_planned() {
    let node: Node = serde_json::from_value(json!({
        "metadata": { "name": "b" },
        "spec": { "podCIDR": "10.244.1.0/24" },
        "status": { "addresses": [{ "type": "InternalIP", "address": "192.0.2.2" }] },
    }))
    .expect("a node");
    let subnet = routes::Cidr { address: IpAddr::from([10, 244, 1, 0]), length: 24 };
    assert_eq!(routes::wanted("a", &[], [&node].into_iter()), [(subnet, IpAddr::from([192, 0, 2, 2]))].into());

    let directory = tempfile::tempdir().expect("a directory");
    let network = Network {
        cni_conf_dir: directory.path().to_owned(),
        bridge: "bridge".to_owned(),
        addresses: directory.path().join("addresses"),
        pods: "10.244.0.0/16".parse().expect("a network"),
    };
    let is_written = || cni_config::ensure(&network, "10.244.0.0/24").expect("a configuration").is_some();
    assert_eq!([is_written(), is_written()], [true, false]);
}

/// Running them takes a cluster. That they own what they are given is a matter of their types.
#[test]
fn the_loops_take_their_parts_by_value() {
    fn takes_one<A, Loop: Future>(_: fn(A) -> Loop) {}
    fn takes_three<A, B, C, Loop: Future>(_: fn(A, B, C) -> Loop) {}
    takes_one::<eviction::Evictor, _>(eviction::Evictor::run);
    takes_one::<heartbeat::Heartbeat, _>(heartbeat::Heartbeat::run);
    takes_three::<_, _, tokio::sync::mpsc::Receiver<_>, _>(images::collector::run);
}
