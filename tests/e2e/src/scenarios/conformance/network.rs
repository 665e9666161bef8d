//! The endpoints of Services: those that controllers keep, and those that people write.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::collection::{assert_has, each};
use super::stage::{Spec, Stage};
use crate::scenarios::asking::Asker;

pub const SPECS: &[Spec] = &[
    (
        "should create and delete Endpoints for a Service with a selector that matches no pods",
        |stage| come_and_go_empty(stage, "Endpoints", &json!({ "subsets": null })),
    ),
    (
        "should create and delete EndpointSlices for a Service with a selector that matches no pods",
        |stage| {
            let labels = json!({ "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io" });
            come_and_go_empty(
                stage,
                "EndpointSlice",
                &json!({ "metadata": { "labels": labels } }),
            )
        },
    ),
    (
        "should create Endpoints for Pods matching a Service",
        |stage| follow_pods(stage, "Endpoints"),
    ),
    (
        "should create Endpoints and EndpointSlices for Pods matching",
        |stage| follow_pods(stage, "EndpointSlice"),
    ),
    (
        "with multiple ports specified in multiple EndpointSlices",
        |stage| slices_lead(stage, [("only", 8090), ("only", 9090)]),
    ),
    (
        "with multiple endpoint IPs specified in multiple EndpointSlices",
        |stage| slices_lead(stage, [("one", 8090), ("other", 8090)]),
    ),
    (
        "should serve endpoints on same port and different protocols",
        protocols_share_a_port,
    ),
];

/// The query for a Service's objects of the kind.
fn of_service(kind: &str, service: &str) -> String {
    match kind {
        "Endpoints" => format!("?fieldSelector=metadata.name={service}"),
        _ => format!("?labelSelector=kubernetes.io/service-name={service}"),
    }
}

fn come_and_go_empty(stage: &Stage, kind: &str, wanted: &Value) -> Result<()> {
    let mut watch = stage.all(kind).watch(&of_service(kind, "lonely"))?;
    let spec = json!({ "selector": { "app": "none" }, "ports": [{ "name": "web", "port": 80 }] });
    stage.put("Service", "lonely", json!({ "spec": spec }))?;
    let made = watch.until(|_, _| true)?;
    assert_has(&made, wanted);
    assert_eq!(each(&made["endpoints"]).count(), 0, "{made}");
    stage.all("Service").delete("lonely")?;
    watch.until(|change, _| change == "DELETED")?;
    eventually("none is left", || {
        match stage
            .all(kind)
            .names(&of_service(kind, "lonely"))?
            .as_slice()
        {
            [] => Ok(()),
            left => Err(format!("{left:?}").into()),
        }
    })
}

/// Serves on the ports, of which the first is named `first`.
fn server(stage: &Stage, name: &str, ports: &[u16]) -> Result<Value> {
    let mut command = vec!["peer".to_owned(), "serve".to_owned()];
    command.extend(ports.iter().map(u16::to_string));
    let ports: Value = ports
        .iter()
        .zip(["first", "second"])
        .map(|(port, name)| json!({ "name": name, "containerPort": port }))
        .collect();
    let container = json!({ "name": "main", "image": stage.world.image("peer:1")?, "command": command, "ports": ports });
    stage.start(
        name,
        json!({ "metadata": { "labels": { "app": "server", "is": name } }, "spec": { "containers": [container] } }),
    )
}

/// Where a Service leads by objects of the kind, in order: an address, its ports, and what the
/// address belongs to.
fn targets(stage: &Stage, kind: &str, service: &str) -> Result<Vec<Value>> {
    let list = stage.all(kind).get(&of_service(kind, service))?;
    let mut targets = Vec::new();
    // A slice is like a subset.
    for group in each(&list["items"]).flat_map(|item| each(&item["subsets"]).chain([item])) {
        for one in each(&group["addresses"]).chain(each(&group["endpoints"])) {
            let address = one.get("ip").unwrap_or(&one["addresses"][0]);
            targets.push(
                json!({ "address": address, "ports": group["ports"], "of": one["targetRef"] }),
            );
        }
    }
    targets.sort_by_key(|target| target["of"]["name"].to_string());
    Ok(targets)
}

fn follow_pods(stage: &Stage, kind: &str) -> Result<()> {
    let (one, other) = (
        server(stage, "one", &[3000])?,
        server(stage, "other", &[3001, 3002])?,
    );
    let target = |pod: &Value, port: u16| {
        let metadata = &pod["metadata"];
        let of = json!({ "kind": "Pod", "namespace": stage.name, "name": metadata["name"], "uid": metadata["uid"] });
        let port = json!({ "name": "web", "port": port, "protocol": "TCP" });
        json!({ "address": pod["status"]["podIP"], "ports": [port], "of": of })
    };
    let leads = |service: &str, wanted: &[Value]| -> Result<()> {
        let seen = eventually("all pods are listed", || {
            match targets(stage, kind, service)? {
                seen if seen.len() == wanted.len() => Ok(seen),
                seen => Err(format!("{seen:?}").into()),
            }
        })?;
        assert_has(&seen.into(), &wanted.into());
        Ok(())
    };
    let both = [target(&one, 3000), target(&other, 3001)];
    for (name, selector, port, wanted) in [
        ("by-number", json!({ "is": "one" }), json!(3000), &both[..1]),
        (
            "by-name",
            json!({ "app": "server" }),
            json!("first"),
            &both[..],
        ),
    ] {
        let port = json!({ "name": "web", "port": 80, "targetPort": port });
        let spec =
            json!({ "selector": selector, "publishNotReadyAddresses": true, "ports": [port] });
        stage.put("Service", name, json!({ "spec": spec }))?;
        leads(name, wanted)?;
    }
    if kind == "EndpointSlice" {
        let slices = stage.all(kind);
        slices
            .names(&of_service(kind, "by-name"))?
            .iter()
            .try_for_each(|name| slices.delete(name).map(drop))?;
        leads("by-name", &both)?;
    }
    Ok(())
}

/// Creates the Service `front`, and the pod `client`. Returns the Service's address.
fn front(stage: &Stage, spec: Value) -> Result<String> {
    let service = stage.put("Service", "front", json!({ "spec": spec }))?;
    stage.start(
        "client",
        json!({ "spec": { "containers": [{ "name": "main", "image": stage.world.image("peer:1")? }] } }),
    )?;
    Ok(service["spec"]["clusterIP"]
        .as_str()
        .ok_or("a Service has an address")?
        .to_owned())
}

fn responds(stage: &Stage, protocol: &str, target: &str, pod: &str) -> Result<()> {
    stage.world.served_by(
        &Asker::Pod(&stage.kubectl, "client"),
        protocol,
        target,
        &[pod.to_owned()].into(),
    )
}

/// Each port of a Service without a selector has a slice of its own, with a pod and that one's
/// port.
fn slices_lead(stage: &Stage, backends: [(&str, u16); 2]) -> Result<()> {
    const PORTS: [(&str, u16); 2] = [("low", 80), ("high", 81)];
    let address = front(
        stage,
        json!({ "ports": PORTS.map(|(name, port)| json!({ "name": name, "port": port })) }),
    )?;
    for ((name, _), (pod, port)) in PORTS.into_iter().zip(backends) {
        let pod = stage
            .all("Pod")
            .find(pod)?
            .map_or_else(|| server(stage, pod, &[8090, 9090]), Ok)?;
        let labels = json!({ "kubernetes.io/service-name": "front", "endpointslice.kubernetes.io/managed-by": "people" });
        let slice = json!({
            "metadata": { "labels": labels },
            "addressType": "IPv4",
            "endpoints": [{ "addresses": [pod["status"]["podIP"]], "conditions": { "ready": true } }],
            "ports": [{ "name": name, "port": port, "protocol": "TCP" }],
        });
        stage.put("EndpointSlice", name, slice)?;
    }
    let mut pairs = PORTS.into_iter().zip(backends);
    pairs.try_for_each(|((_, port), (pod, _))| {
        responds(stage, "tcp", &format!("{address}:{port}"), pod)
    })
}

/// The Service has the port for both protocols, then for one, then for the other.
fn protocols_share_a_port(stage: &Stage) -> Result<()> {
    let ports = |protocols: &[&str]| -> Value {
        let port = |name: &&str| json!({ "name": name, "protocol": name.to_uppercase(), "port": 80, "targetPort": 100 });
        protocols.iter().map(port).collect()
    };
    server(stage, "both", &[100])?;
    let target = front(
        stage,
        json!({ "selector": { "app": "server" }, "ports": ports(&["tcp", "udp"]) }),
    )? + ":80";
    for (open, shut) in [
        (&["tcp", "udp"][..], None),
        (&["tcp"][..], Some("udp")),
        (&["udp"][..], Some("tcp")),
    ] {
        stage
            .all("Service")
            .update("front", |service| service["spec"]["ports"] = ports(open))?;
        open.iter()
            .try_for_each(|protocol| responds(stage, protocol, &target, "both"))?;
        if let Some(protocol) = shut {
            let client = Asker::Pod(&stage.kubectl, "client");
            eventually("the other is shut", || {
                match stage.world.ask(&client, protocol, &target, 1) {
                    Ok(responds) => Err(format!("{responds:?}").into()),
                    Err(_) => Ok(()),
                }
            })?;
        }
    }
    Ok(())
}
