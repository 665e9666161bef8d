//! Reads, lists and watches, and the smallest write.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::Method;
use keelson_harness::Result;
use serde_json::{Value, json};

use crate::bare;
use crate::connection::{Connection, Server};
use crate::load::{closed_loop, milliseconds, percentile};
use crate::plain::{END_OF_HEAD, find, succeeded};
use crate::table::Table;
use crate::wires::Wires;

pub async fn namespace(server: &Server, name: &str) -> Result<Connection> {
    let mut connection = server.connect().await?;
    let body = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } })
        .to_string();
    connection
        .call(Method::POST, "/api/v1/namespaces", body)
        .await?;
    // Pods need it. A controller may be quicker, or there may be none.
    let path = format!("/api/v1/namespaces/{name}/serviceaccounts");
    match connection
        .attempt(
            Method::POST,
            &path,
            "application/json",
            r#"{"metadata":{"name":"default"}}"#,
        )
        .await?
        .0
    {
        201 | 409 => Ok(connection),
        code => Err(format!("{path}: {code}").into()),
    }
}

/// Makes a namespace, and returns the server as its service account meets it: under RBAC, audit and
/// fairness.
pub async fn service_account(server: &Server, name: &str) -> Result<Server> {
    let mut connection = namespace(server, name).await?;
    // The last two may write a pod's status, and bind it.
    for role in ["edit", "system:node", "system:kube-scheduler"] {
        let binding = json!({ "metadata": { "name": role }, "roleRef": { "kind": "ClusterRole", "name": role },
            "subjects": [{ "kind": "ServiceAccount", "name": "default", "namespace": name }] });
        let path = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings");
        connection
            .call(Method::POST, &path, binding.to_string())
            .await?;
    }
    let path = format!("/api/v1/namespaces/{name}/serviceaccounts/default/token");
    let issued: Value = serde_json::from_slice(&connection.call(Method::POST, &path, "{}").await?)?;
    server.with_token(
        issued["status"]["token"]
            .as_str()
            .ok_or("no token was issued")?,
    )
}

pub fn config_map(name: &str) -> Value {
    let value = "v".repeat(64);
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "labels": { "app": "bench" } }, "data": { "k": value } })
}

/// The objects stay: how many they are is the response.
pub async fn create_and_get(server: &Server, seconds: u64, table: &mut Table) -> Result<u64> {
    const PATH: &str = "/api/v1/namespaces/bench-api/configmaps";
    let (mut connection, mut created) = (server.connect().await?, 0);
    let server = &service_account(server, "bench-api").await?;
    connection
        .call(Method::POST, PATH, config_map("one").to_string())
        .await?;
    for clients in [1, 64] {
        let load = closed_loop(server, clients, seconds, |_, _| {
            (Method::GET, format!("{PATH}/one"), Bytes::new())
        })
        .await?;
        table.add(format!("GET a ConfigMap, {clients} client(s)"), load.text());
    }
    for clients in [1, 64] {
        let create = move |client, count| {
            (
                Method::POST,
                PATH.to_owned(),
                config_map(&format!("c{clients}-{client}-{count}"))
                    .to_string()
                    .into(),
            )
        };
        let load = closed_loop(server, clients, seconds, create).await?;
        table.add(
            format!("create ConfigMaps, {clients} client(s)"),
            load.text(),
        );
        created += load.requests;
    }
    Ok(created)
}

/// Deletes what [`create_and_get`] left.
pub async fn clear(server: &Server) -> Result<()> {
    let mut connection = server.connect().await?;
    connection
        .call(Method::DELETE, "/api/v1/namespaces/bench-api", Bytes::new())
        .await?;
    Ok(())
}

pub async fn list(server: &Server, table: &mut Table) -> Result<()> {
    const PODS: u64 = 5000;
    const PATH: &str = "/api/v1/namespaces/bench-list/pods";
    let mut connection = namespace(server, "bench-list").await?;
    let mut fillers = Vec::new();
    for filler in 0..16 {
        let mut connection = server.connect().await?;
        fillers.push(tokio::spawn(async move {
            for count in (filler..PODS).step_by(16) {
                let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": format!("p{count}"), "labels": { "app": "bench" } },
                    "spec": { "schedulerName": "none", "automountServiceAccountToken": false,
                        "containers": [{ "name": "c", "image": "registry.k8s.io/pause:3.10", "resources": { "requests": { "cpu": "1m", "memory": "1Mi" } } }] } });
                connection.call(Method::POST, PATH, pod.to_string()).await?;
            }
            Ok::<_, keelson_harness::Failure>(())
        }));
    }
    for filler in fillers {
        filler.await??;
    }
    let mut times = Vec::new();
    let mut bytes = 0;
    for _ in 0..9 {
        let start = Instant::now();
        bytes = connection
            .call(Method::GET, PATH, Bytes::new())
            .await?
            .len();
        times.push(start.elapsed());
    }
    let median = milliseconds(percentile(&mut times, 50));
    table.add(
        "LIST of 5,000 pods",
        format!("{median:.1} ms ({:.1} MB)", bytes as f64 / 1e6),
    );
    connection
        .call(
            Method::DELETE,
            "/api/v1/namespaces/bench-list",
            Bytes::new(),
        )
        .await?;
    Ok(())
}

/// From the moment of the POST to the event's arrival at each of 100 watchers. Beside it stands
/// what the kernel alone takes for as much on the disk of `directory`.
pub async fn watch(server: &Server, directory: &Path, table: &mut Table) -> Result<()> {
    const WATCHERS: usize = 100;
    const EVENTS: usize = 200;
    const PAUSE: Duration = Duration::from_millis(50);
    const TIMEOUT: Duration = Duration::from_secs(10);
    const PATH: &str = "/api/v1/namespaces/bench-watch/configmaps";
    let mut connection = namespace(server, "bench-watch").await?;
    let list: Value =
        serde_json::from_slice(&connection.call(Method::GET, PATH, Bytes::new()).await?)?;
    let from = list["metadata"]["resourceVersion"]
        .as_str()
        .ok_or("a list has a resourceVersion")?;
    let watched = format!("{PATH}?watch=true&resourceVersion={from}");
    // Nothing else of this process has work meanwhile: this thread may wait for the kernel.
    let mut wires = Wires::new(WATCHERS + 1)?;
    for _ in 0..WATCHERS {
        let watcher = wires.open(server)?;
        wires.send(watcher, &Method::GET, &watched, b"")?;
        wires.succeed(watcher, TIMEOUT)?;
    }
    let writer = wires.open(server)?;
    let mut delays = Vec::with_capacity(WATCHERS * EVENTS);
    for count in 0..EVENTS {
        let sent = since_epoch().as_nanos();
        let object = format!(
            r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"e{count}"}},"data":{{"sent":"{sent}"}}}}"#
        );
        wires.send(writer, &Method::POST, PATH, object.as_bytes())?;
        let mut until = Instant::now() + TIMEOUT;
        let mut gets_response = false;
        while Instant::now() < until {
            wires.wait(until, |id, bytes| {
                if id != writer {
                    return arrivals(bytes, &mut delays);
                }
                if !gets_response && find(bytes, END_OF_HEAD).is_some() {
                    succeeded(bytes)?;
                    gets_response = true;
                    until = Instant::now() + PAUSE;
                }
                Ok(0)
            })?;
        }
        if !gets_response {
            return Err("the server does not respond".into());
        }
    }
    let until = Instant::now() + TIMEOUT;
    while delays.len() < WATCHERS * EVENTS {
        if Instant::now() > until {
            return Err(format!("only {} events came", delays.len()).into());
        }
        wires.wait(until, |_, bytes| arrivals(bytes, &mut delays))?;
    }
    let (median, late) = (percentile(&mut delays, 50), percentile(&mut delays, 99));
    let mut bare = bare::deliveries(directory, WATCHERS, EVENTS, PAUSE)?;
    let text = format!(
        "median {:.2} ms, p99 {:.2} ms (the kernel alone {:.2} ms)",
        milliseconds(median),
        milliseconds(late),
        milliseconds(percentile(&mut bare, 50))
    );
    table.add("create to delivery, 100 watchers", text);
    connection
        .call(
            Method::DELETE,
            "/api/v1/namespaces/bench-watch",
            Bytes::new(),
        )
        .await?;
    Ok(())
}

/// Notes how long ago the objects were sent that are complete with these bytes (nanoseconds, in a
/// member `sent`); how many bytes are done with. It looks for that and understands nothing else.
pub fn arrivals(bytes: &[u8], delays: &mut Vec<Duration>) -> Result<usize> {
    const NAME: &[u8] = br#""sent":""#;
    let arrived = since_epoch();
    let mut done = 0;
    while let Some(start) = find(&bytes[done..], NAME) {
        let digits = done + start + NAME.len();
        let Some(length) = find(&bytes[digits..], b"\"") else {
            return Ok(done);
        };
        let sent =
            Duration::from_nanos(std::str::from_utf8(&bytes[digits..digits + length])?.parse()?);
        delays.push(arrived.saturating_sub(sent));
        done = digits + length;
    }
    // What may be the beginning of the next object's member stays.
    Ok(bytes.len().saturating_sub(NAME.len()).max(done))
}

pub fn since_epoch() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}
