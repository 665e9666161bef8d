//! What a cluster writes most: a pod is created, bound and reported on, and a Deployment is
//! applied.

use std::ops::Range;
use std::time::Instant;

use http::Method;
use keelson_harness::{Failure, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::api::service_account;
use crate::connection::Server;
use crate::load::{Load, percentile};
use crate::plain::{JSON, PlainConnection};
use crate::table::Table;

const CLIENTS: usize = 64;
/// A pod is bound only once, so these rows count requests instead of seconds.
const REQUESTS: usize = 6400;
const PODS: &str = "/api/v1/namespaces/bench-writes/pods";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";

/// The method, path and body of the request with this number.
pub type Request = fn(usize) -> (Method, String, Value);

pub async fn measure(server: &Server, table: &mut Table) -> Result<()> {
    let server = &service_account(server, "bench-writes").await?;
    let rows: [(&str, &str, Request); 4] = [
        ("create a pod", JSON, create),
        ("bind a pod", JSON, bind),
        ("patch a pod's status", STRATEGIC, report),
        ("server-side apply of a Deployment", APPLY, apply),
    ];
    for (what, content_type, request) in rows {
        let mut connections = connect(server, content_type, CLIENTS).await?;
        table.add(
            format!("{what}, {CLIENTS} clients"),
            send(&mut connections, request, 0..REQUESTS).await?.text(),
        );
    }
    Ok(())
}

/// No scheduler takes it.
fn pod_spec() -> Value {
    json!({ "schedulerName": "nobody", "containers": [{ "name": "web", "image": "registry.k8s.io/pause:3.10", "ports": [{ "containerPort": 80 }],
        "env": [{ "name": "MODE", "value": "bench" }], "resources": { "requests": { "cpu": "10m", "memory": "16Mi" } },
        "readinessProbe": { "httpGet": { "path": "/", "port": 80 } } }] })
}

pub fn create(number: usize) -> (Method, String, Value) {
    let metadata = json!({ "name": format!("p{number}"), "labels": { "app": "bench" } });
    (
        Method::POST,
        PODS.to_owned(),
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod_spec() }),
    )
}

fn bind(number: usize) -> (Method, String, Value) {
    let binding = json!({ "apiVersion": "v1", "kind": "Binding", "metadata": { "name": format!("p{number}") }, "target": { "name": "node" } });
    (Method::POST, format!("{PODS}/p{number}/binding"), binding)
}

pub fn report(number: usize) -> (Method, String, Value) {
    const TIME: &str = "2026-01-01T00:00:00Z";
    let conditions = ["Initialized", "ContainersReady", "Ready"]
        .map(|name| json!({ "type": name, "status": "True", "lastTransitionTime": TIME }));
    let container = json!({ "name": "web", "ready": true, "restartCount": 0, "image": "registry.k8s.io/pause:3.10", "imageID": "id",
        "state": { "running": { "startedAt": TIME } } });
    let status = json!({ "phase": "Running", "podIP": "10.244.0.2", "conditions": conditions, "containerStatuses": [container] });
    (
        Method::PATCH,
        format!("{PODS}/p{number}/status?fieldManager=kubelet"),
        json!({ "status": status }),
    )
}

/// Each client has a Deployment, of which it changes a label.
pub fn apply(number: usize) -> (Method, String, Value) {
    let (name, labels) = (format!("d{}", number % CLIENTS), json!({ "app": "bench" }));
    let deployment = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name, "labels": { "round": number.to_string() } },
        "spec": { "replicas": 0, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod_spec() } } });
    (
        Method::PATCH,
        format!("/apis/apps/v1/namespaces/bench-writes/deployments/{name}?fieldManager=bench"),
        deployment,
    )
}

pub async fn connect(
    server: &Server,
    content_type: &'static str,
    clients: usize,
) -> Result<Vec<PlainConnection>> {
    let mut connections = Vec::new();
    for _ in 0..clients {
        let mut connection = PlainConnection::open(server).await?;
        connection.content_type = content_type;
        connections.push(connection);
    }
    Ok(connections)
}

/// Sends the requests with these numbers, shared among the connections, which stay open.
pub async fn send(
    connections: &mut Vec<PlainConnection>,
    request: Request,
    numbers: Range<usize>,
) -> Result<Load> {
    // The client shares the CPUs with the server, so it makes its bodies beforehand.
    let (mut prepared, clients) = (Vec::new(), connections.len());
    for (client, connection) in connections.drain(..).enumerate() {
        let requests = numbers
            .clone()
            .skip(client)
            .step_by(clients)
            .map(request)
            .map(|(method, path, body)| {
                (
                    method,
                    path,
                    if body.is_null() {
                        String::new()
                    } else {
                        body.to_string()
                    },
                )
            });
        prepared.push((connection, Vec::from_iter(requests)));
    }
    let (start, mut clients) = (Instant::now(), JoinSet::new());
    for (mut connection, requests) in prepared {
        clients.spawn(async move {
            let mut times = Vec::new();
            for (method, path, body) in requests {
                let begin = Instant::now();
                connection.call(&method, &path, body.as_bytes()).await?;
                times.push(begin.elapsed());
            }
            Ok::<_, Failure>((connection, times))
        });
    }
    let mut times = Vec::new();
    for outcome in clients.join_all().await {
        let (connection, own_times) = outcome?;
        connections.push(connection);
        times.extend(own_times);
    }
    let per_second = numbers.len() as f64 / start.elapsed().as_secs_f64();
    Ok(Load {
        requests: numbers.len() as u64,
        per_second,
        p50: percentile(&mut times, 50),
        p99: percentile(&mut times, 99),
    })
}
