//! Ports of pods on their node, and pods in the node's own network.

use std::collections::BTreeSet;

use keelson_harness::{Kubectl, Result, Scenario};
use serde_json::{Value, json};

use super::World;
use super::asking::{Asker, nodes};
use super::services::{service, text};

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside("one-port-of-a-node-for-several-pods", shared_port),
    Scenario::beside("pods-in-the-network-of-their-node", in_the_nodes_network),
];

/// A pod on the first node that tells who it is.
pub fn start(
    world: &World,
    kubectl: &Kubectl,
    name: &str,
    more: Value,
    container: Value,
) -> Result<()> {
    let mut main = json!({ "name": "main", "image": world.image("peer:1")? });
    let mut spec = json!({ "nodeName": "node-1", "imagePullSecrets": [{ "name": "pull" }] });
    for (object, more) in [(&mut main, container), (&mut spec, more)] {
        object
            .as_object_mut()
            .into_iter()
            .for_each(|object| object.extend(more.as_object().cloned().unwrap_or_default()));
    }
    spec["containers"] = json!([main]);
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "spec": spec,
        "metadata": { "name": name, "labels": { "app": name } } });
    kubectl.feed("create --filename=-", &pod.to_string())?;
    kubectl
        .run(&format!(
            "wait --for=condition=Ready pod/{name} --timeout=120s"
        ))
        .map(drop)
}

/// The same number is free for each address and protocol. A sidecar may have one too.
fn shared_port(world: &World) -> Result<()> {
    const PORT: u16 = 54323;
    let kubectl = world.namespace("host-ports")?;
    let node = nodes(&kubectl)?.remove(0);
    for (name, address, protocol) in [
        ("on-loopback", "127.0.0.1", "TCP"),
        ("outward", node.as_str(), "TCP"),
        ("datagrams", node.as_str(), "UDP"),
    ] {
        let port = json!({ "containerPort": 80, "hostPort": PORT, "hostIP": address, "protocol": protocol });
        if protocol == "UDP" {
            let sidecar = json!({ "name": "sidecar", "image": world.image("peer:1")?, "restartPolicy": "Always",
                "args": ["peer", "serve", "8096"], "ports": [port] });
            start(
                world,
                &kubectl,
                name,
                json!({ "initContainers": [sidecar] }),
                json!({}),
            )?;
        } else {
            start(world, &kubectl, name, json!({}), json!({ "ports": [port] }))?;
        }
    }
    start(
        world,
        &kubectl,
        "client",
        json!({ "hostNetwork": true }),
        json!({ "args": ["peer", "serve", "8097"] }),
    )?;
    let (host, only) = (Asker::Pod(&kubectl, "client"), |name: &str| {
        BTreeSet::from([name.to_owned()])
    });
    world.served_by(
        &host,
        "tcp",
        &format!("127.0.0.1:{PORT}"),
        &only("on-loopback"),
    )?;
    for asker in [
        host,
        Asker::Pod(&kubectl, "outward"),
        Asker::Node(2),
        Asker::Outside,
    ] {
        world.served_by(&asker, "tcp", &format!("{node}:{PORT}"), &only("outward"))?;
        world.served_by(&asker, "udp", &format!("{node}:{PORT}"), &only("datagrams"))?;
    }
    kubectl.run("delete pod --all").map(drop)
}

/// They serve Services as others do, and find the cluster's names if they want to.
fn in_the_nodes_network(world: &World) -> Result<()> {
    let kubectl = world.namespace("host-network")?;
    let node = nodes(&kubectl)?.remove(0);
    let own = json!({ "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet" });
    start(
        world,
        &kubectl,
        "host",
        own,
        json!({ "args": ["peer", "serve", "8098"] }),
    )?;
    start(world, &kubectl, "other", json!({}), json!({}))?;
    let ports = json!([{ "port": 80, "targetPort": 8098 }]);
    let made = service(
        &kubectl,
        "host",
        &json!({ "selector": { "app": "host" }, "ports": ports }),
    )?;
    let target = format!("{}:80", text(&made, "/spec/clusterIP")?);
    // The pod has its node's hostname, also where nodes share a machine.
    let responses =
        BTreeSet::from([kubectl.run("get pod host --output=jsonpath={.spec.nodeName}")?]);
    for asker in [
        Asker::Pod(&kubectl, "other"),
        Asker::Pod(&kubectl, "host"),
        Asker::Node(1),
        Asker::Node(2),
    ] {
        world.served_by(&asker, "tcp", &target, &responses)?;
    }
    world.served_by(&Asker::Pod(&kubectl, "host"), "tcp", "host:80", &responses)?;
    assert_eq!(text(&kubectl.get("pod host")?, "/status/podIP")?, node);
    // A user who may write EndpointSlices cannot lead clients to what only the node itself may
    // reach.
    for address in ["127.0.0.1", "169.254.169.254"] {
        let slice = json!({ "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": { "name": "own" },
            "addressType": "IPv4", "endpoints": [{ "addresses": [address] }], "ports": [{ "port": 80 }] });
        let refused = kubectl.refused("create --filename=-", Some(&slice.to_string()))?;
        assert!(refused.contains("may not be in the"), "{refused}");
    }
    kubectl.run("delete service,pod --all").map(drop)
}
