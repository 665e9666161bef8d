//! Two real pods beside each other, and a Service for one of them.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use keelson_harness::{REGISTRY_PASSWORD, REGISTRY_USER, Result};
use serde_json::{Value, json};

use super::NAMESPACE;
use crate::connection::{Connection, Server};
use crate::inside;
use crate::rows::World;
use crate::watch::Watch;

const TIMEOUT: Duration = Duration::from_secs(120);
pub const PORT: u16 = 8080;

pub struct Pair {
    /// The network of the pod that asks, and of the one that is asked.
    pub client: PathBuf,
    pub server: PathBuf,
    pub address: SocketAddr,
    /// The same pod by its Service.
    pub service: SocketAddr,
}

impl Pair {
    pub async fn start(server: &Server, world: &World) -> Result<Pair> {
        let mut connection = server.connect().await?;
        let secret = pull_secret(world);
        let path = |kind: &str| format!("/api/v1/namespaces/{NAMESPACE}/{kind}");
        connection
            .call(Method::POST, &path("secrets"), secret.to_string())
            .await?;
        let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "pair" },
            "spec": { "selector": { "app": "server" }, "ports": [{ "port": 80, "targetPort": PORT }] } });
        let made = connection
            .call(Method::POST, &path("services"), service.to_string())
            .await?;
        let made: Value = serde_json::from_slice(&made)?;
        let service: IpAddr = made["spec"]["clusterIP"]
            .as_str()
            .ok_or("a Service has an address")?
            .parse()?;
        let (client, _) = start(server, &mut connection, world, "client", 1).await?;
        let (server, address) = start(server, &mut connection, world, "server", 1).await?;
        Ok(Pair {
            client,
            server,
            address: (address, PORT).into(),
            service: (service, 80).into(),
        })
    }
}

fn pull_secret(world: &World) -> Value {
    let user = json!({ "username": REGISTRY_USER, "password": REGISTRY_PASSWORD });
    let pull = json!({ "auths": { world.registry.address(): user } });
    json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "pull" },
        "type": "kubernetes.io/dockerconfigjson", "stringData": { ".dockerconfigjson": pull.to_string() } })
}

/// Returns the pod's network and address.
pub async fn start(
    server: &Server,
    connection: &mut Connection,
    world: &World,
    name: &str,
    node: u8,
) -> Result<(PathBuf, IpAddr)> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    let mut watch = Watch::from_now(server, &path).await?;
    let mut pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "app": name } },
        "spec": super::super::pods::spec(world) });
    pod["spec"]["nodeName"] = format!("node-{node}").into();
    // The variables of 10,000 Services are more than the kernel passes to a program, so the
    // container would not start.
    pod["spec"]["enableServiceLinks"] = false.into();
    connection
        .call(Method::POST, &path, pod.to_string())
        .await?;
    let running = async {
        loop {
            let pod = watch.next().await?["object"].take();
            if pod["metadata"]["name"] == name && pod["status"]["phase"] == "Running" {
                return Ok::<_, keelson_harness::Failure>(pod);
            }
        }
    };
    let pod = tokio::time::timeout(TIMEOUT, running).await;
    let pod = pod.map_err(|_| format!("pod {name} does not run after {TIMEOUT:?}"))??;
    let address = pod["status"]["podIP"]
        .as_str()
        .ok_or("a running pod has an address")?
        .parse()?;
    Ok((
        inside::of_pod(pod["metadata"]["uid"].as_str().ok_or("a pod has a uid")?)?,
        address,
    ))
}
