//! Calls to the agents that hold images.

use std::time::Duration;

use apiserver_cluster::{Cluster, reach};
use apiserver_outbound::Destination;
use apiserver_validation::conditions::is_ready;
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt as _, Limited};
use keelson_objects::status::StatusError;
use keelson_objects::{cloud, meta};
use keelson_process::BoxError;
use keelson_pushed_images::protocol::{CHUNK_BYTES, Route};
use keelson_pushed_images::sites::{Node, Ready};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// For a call that moves no blob.
pub const SHORT_TIMEOUT: Duration = Duration::from_secs(6);
pub const LONG_TIMEOUT: Duration = Duration::from_secs(50);
/// So many nodes are offered an image before that is given up.
pub const MAX_CANDIDATES: usize = 8;

pub fn ready_nodes(cluster: &Cluster) -> Ready {
    let located = |node: &Value| {
        let address = cloud::primary_ip(node).and_then(|address| address.parse().ok());
        let is_behind_nat = address
            .is_some_and(|address| keelson_mesh::is_overlay_address(meta::name(node), address));
        Node::new(
            meta::name(node),
            |key| meta::label(node, key),
            is_behind_nat,
        )
    };
    let nodes = cluster.snapshot("", "nodes").unwrap_or_default();
    let ready = nodes.iter().filter_map(|node| {
        let node = node.value().ok()?;
        is_ready(&node).then(|| located(&node))
    });
    Ready(ready.collect())
}

pub async fn call<Reply: DeserializeOwned>(
    cluster: &Cluster,
    node: &str,
    route: &Route,
    body: &impl Serialize,
    timeout: Duration,
) -> Result<Reply, StatusError> {
    let reply = send(
        cluster,
        node,
        route,
        json!(body).to_string().into(),
        timeout,
    )
    .await?;
    serde_json::from_slice(&reply).map_err(StatusError::internal)
}

/// Fails with 503 if another attempt may succeed, and with 400 if the node has rejected the
/// request.
pub async fn send(
    cluster: &Cluster,
    node: &str,
    route: &Route,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, StatusError> {
    let outcome = tokio::time::timeout(timeout, exchange(cluster, node, route, body)).await;
    let why = match outcome.unwrap_or_else(|_| Err("it does not respond".into())) {
        Ok((StatusCode::OK, reply)) => return Ok(reply),
        Ok((_, reply)) => String::from_utf8_lossy(&reply).into_owned(),
        Err(error) => {
            return Err(StatusError::service_unavailable(format!(
                "node {node}: {error}"
            )));
        }
    };
    Err(StatusError::bad_request(format!("node {node}: {why:.500}")))
}

async fn exchange(
    cluster: &Cluster,
    node: &str,
    route: &Route,
    body: Bytes,
) -> Result<(StatusCode, Bytes), BoxError> {
    let object = cluster
        .cached("", "nodes", "", node)
        .ok_or("there is no such node")?
        .value()?;
    let (host, port) = reach::agents::agent_address(&object).ok_or("it has no address")?;
    let uri = Destination::Host {
        host: host.to_owned(),
        port,
    }
    .uri(&route.path())?;
    let (client, request) = (
        reach::own::agent_client(cluster, node, host)?,
        http::Request::post(uri).body(apiserver_outbound::body(body))?,
    );
    let (head, reply) = client
        .send(request)
        .await
        .map_err(|error| apiserver_outbound::in_words(&error))?
        .into_parts();
    Ok((
        head.status,
        Limited::new(reply, CHUNK_BYTES as usize)
            .collect()
            .await?
            .to_bytes(),
    ))
}
