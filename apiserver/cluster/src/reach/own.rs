//! Requests to the cluster's own machines, with this server's client certificate: to other API
//! servers, and to node agents.

use std::net::SocketAddr;

use apiserver_outbound::{Access, Client, Destination, Error, body};
use apiserver_registry::user::User;
use http::Method;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use keelson_objects::meta;
use keelson_process::BoxError;
use keelson_process::identity::Trust;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::agents::agent_address;
use crate::Cluster;

/// The common name and the organization of every API server's certificate.
const SERVER: (&str, &str) = ("keelson:apiserver", "keelson:apiservers");

pub fn is_server(user: &User) -> bool {
    user.name == SERVER.0 && user.in_group(SERVER.1)
}

fn client(cluster: &Cluster, host: &str, peer: Option<&str>) -> Result<Client, Error> {
    let lacking =
        "this API server has no certificate for node agents (--kubelet-client-certificate)";
    let own = cluster
        .settings()
        .node_client
        .as_ref()
        .ok_or_else(|| Error::configuration(lacking))?
        .load()
        .map_err(Error::configuration)?;
    let access = Access {
        server_name: host.to_owned(),
        trust: Trust {
            ca: own.ca.clone(),
            anybody: false,
        },
    };
    super::client(cluster, &access, Some(&own), peer)
}

/// A node reports its own address and port. If the CA of nodes also vouches for the API server and
/// the store, they must not be reached in its place, with this server's certificate
/// (CVE-2022-3294).
pub fn agent_client(cluster: &Cluster, node: &str, host: &str) -> Result<Client, Error> {
    let settings = cluster.settings();
    let shares_ca = settings
        .node_client
        .as_ref()
        .is_some_and(|files| files.ca == settings.trusted.clients);
    client(
        cluster,
        host,
        shares_ca
            .then(|| format!("{}{node}", User::NODE))
            .as_deref(),
    )
}

#[keelson_process::boxed]
pub async fn get_from_server(
    cluster: &Cluster,
    server: SocketAddr,
    path: &str,
) -> Result<Incoming, BoxError> {
    let host = server.ip().to_string();
    send(
        client(cluster, &host, Some(SERVER.0))?,
        Method::GET,
        Destination::Host {
            host,
            port: server.port(),
        },
        path,
    )
    .await
}

pub async fn get_from_agent(
    cluster: &Cluster,
    node: &str,
    (host, port): (&str, u16),
    path: &str,
) -> Result<Incoming, BoxError> {
    send(
        agent_client(cluster, node, host)?,
        Method::GET,
        Destination::Host {
            host: host.to_owned(),
            port,
        },
        path,
    )
    .await
}

/// Returns a page of a Node's agent that is JSON of at most so many bytes.
pub async fn read_from_agent<T: DeserializeOwned>(
    cluster: &Cluster,
    node: &Value,
    path: &str,
    max_bytes: usize,
) -> Result<T, BoxError> {
    let address = agent_address(node).ok_or("the node has no address")?;
    let body = get_from_agent(cluster, meta::name(node), address, path).await?;
    Ok(serde_json::from_slice(
        &Limited::new(body, max_bytes).collect().await?.to_bytes(),
    )?)
}

/// Sends a POST without a body to a Node's agent.
pub async fn post_to_agent(cluster: &Cluster, node: &Value, path: &str) -> Result<(), BoxError> {
    let (host, port) = agent_address(node).ok_or("the node has no address")?;
    let destination = Destination::Host {
        host: host.to_owned(),
        port,
    };
    send(
        agent_client(cluster, meta::name(node), host)?,
        Method::POST,
        destination,
        path,
    )
    .await
    .map(drop)
}

async fn send(
    client: Client,
    method: Method,
    destination: Destination,
    path: &str,
) -> Result<Incoming, BoxError> {
    let request = http::Request::builder()
        .method(method)
        .uri(destination.uri(path)?);
    let response = client.send(request.body(body(""))?).await?;
    match response.status() {
        http::StatusCode::OK => Ok(response.into_body()),
        status => Err(format!("it responds with {status}").into()),
    }
}
