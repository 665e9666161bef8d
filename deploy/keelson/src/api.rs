//! The cluster's API, as the operator's identity sees it.

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use keelson_client::{Client, Kubeconfig, ListOptions};

use crate::cluster::Cluster;
use crate::error::{Error, Result, in_time};
use crate::layout::Layout;
use crate::pki::Pairs;
use crate::supervisor::Record;
use crate::{kubeconfig, plan, servers};

pub const USER_AGENT: &str = concat!("keelson/", env!("CARGO_PKG_VERSION"));
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// As the operator, or on a worker as its node, which may see all nodes.
pub fn client(layout: &Layout) -> Result<Client> {
    let worker = Cluster::load(layout)?.filter(|cluster| !cluster.is_server()).and_then(|cluster| cluster.joined);
    client_as(layout, worker.as_ref().map_or("operator", |joined| &joined.node))
}

/// As this machine's node. Unlike the operator's on a server, it knows the other servers.
pub fn client_of_any_server(layout: &Layout, cluster: &Cluster) -> Result<Client> {
    client_as(layout, &cluster.node_names()[0])
}

fn client_as(layout: &Layout, identity: &str) -> Result<Client> {
    let path = layout.kubeconfig(identity);
    let client = || Client::from_kubeconfig(&path, USER_AGENT);
    // The supervisor may be renewing the certificate, and have replaced only its key so far.
    let after_renewal = |error| {
        if path.exists()
            && let Ok(_pairs) = Pairs::lock(layout)
        {
            client()
        } else {
            Err(error)
        }
    };
    client().or_else(after_renewal).map_err(|error| Error::tried(format!("use {}", path.display()), error))
}

/// What each API server says the nodes are. All are asked at once.
pub async fn nodes_by_server(layout: &Layout, cluster: &Cluster) -> Vec<(String, Result<Vec<Node>>)> {
    let ask = async |address: &String| {
        let failed = |error: &dyn std::fmt::Display| Error::tried("use the node's kubeconfig", error);
        let mut own = Kubeconfig::read(layout.kubeconfig(&cluster.node_names()[0])).map_err(|error| failed(&error))?;
        own.servers = vec![address.clone()];
        nodes(&Client::new(own.into_options(USER_AGENT)).map_err(|error| failed(&error))?).await
    };
    let addresses = kubeconfig::grpc_addresses(cluster, &servers::known(layout));
    let responses = futures::future::join_all(addresses.iter().map(&ask)).await;
    addresses.into_iter().zip(responses).collect()
}

/// The nodes, or why they cannot be listed.
pub async fn nodes(client: &Client) -> Result<Vec<Node>> {
    let listed =
        in_time("list the nodes", RESPONSE_TIMEOUT, client.all::<Node>().list(&ListOptions::default())).await?;
    Ok(listed.items)
}

/// Waits until the API server responds.
pub async fn wait_until_served(client: &Client, limit: Duration, logs: &str) -> Result<()> {
    let mut last = String::from("no response");
    let answered = async {
        loop {
            match tokio::time::timeout(Duration::from_secs(2), nodes(client)).await {
                Ok(Ok(_)) => return,
                Ok(Err(error)) => last = error.to_string(),
                Err(_) => last = "no response".to_owned(),
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let in_time = tokio::time::timeout(limit, answered).await.is_ok();
    if in_time {
        return Ok(());
    }
    Err(Error::new(format!("the API server does not respond after {} s: {last}", limit.as_secs()))
        .hint(format!("check {logs}")))
}

/// Waits until all nodes of this machine are Ready, by the word of the agents that run now: what an earlier agent reported
/// stays in the API while none runs. A CNI plugin of others is not waited for: it is installed through the API afterwards.
pub async fn wait_until_ready(
    client: &Client,
    layout: &Layout,
    cluster: &crate::cluster::Cluster,
    limit: Duration,
    logs: &str,
) -> Result<()> {
    let names = cluster.node_names();
    let is_up = |node: &Node| {
        is_ready(node) || !cluster.networking.has(crate::networking::Part::Cni) && lacks_only_a_network(node)
    };
    let mut waiting = names.clone();
    let ready = async {
        loop {
            if let Ok(nodes) = nodes(client).await {
                waiting = names
                    .iter()
                    .filter(|name| {
                        let agent = Record::of_running(layout, &plan::agent_process(name));
                        let has_reported =
                            |node: &Node| agent.as_ref().is_some_and(|agent| reported_since(node, agent));
                        !nodes.iter().any(|node| is(node, name) && is_up(node) && has_reported(node))
                    })
                    .cloned()
                    .collect();
                if waiting.is_empty() {
                    return;
                }
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let in_time = tokio::time::timeout(limit, ready).await.is_ok();
    if in_time {
        return Ok(());
    }
    Err(Error::new(format!("not Ready after {} s: {}", limit.as_secs(), waiting.join(", ")))
        .hint(format!("check {logs}")))
}

fn is(node: &Node, name: &str) -> bool {
    node.metadata.name.as_deref() == Some(name)
}

/// By which other nodes reach it.
pub fn address(node: &Node) -> Option<IpAddr> {
    let addresses = node.status.as_ref()?.addresses.as_deref()?;
    addresses.iter().find(|address| address.type_ == "InternalIP")?.address.parse().ok()
}

/// The node's condition Ready.
pub fn is_ready(node: &Node) -> bool {
    ready_condition(node).is_some_and(|condition| condition.status == "True")
}

fn lacks_only_a_network(node: &Node) -> bool {
    let message = ready_condition(node).and_then(|condition| condition.message.as_deref());
    message.is_some_and(|message| message.starts_with("container runtime network not ready"))
}

/// Whether this agent, rather than one before it, was the last to report. Both times are of this machine's clock, in
/// whole seconds.
fn reported_since(node: &Node, agent: &Record) -> bool {
    let heartbeat = ready_condition(node).and_then(|condition| condition.last_heartbeat_time.as_ref());
    heartbeat.is_some_and(|heartbeat| heartbeat.0.as_second() >= agent.started_at)
}

fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    let conditions = node.status.as_ref()?.conditions.as_deref()?;
    conditions.iter().find(|condition| condition.type_ == "Ready")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Network;
    use crate::{files, pki};

    #[tokio::test]
    async fn a_client_does_not_fail_on_half_of_a_renewal() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, cluster) = (Layout::new(root.path()), Cluster::new(0, Network::Host, 1, 1, Default::default()));
        pki::ensure(&layout, &cluster, &[])?;
        kubeconfig::write(&layout, "operator", "https://127.0.0.1:1", false)?;
        let other = Pairs::lock(&layout)?.read("node-1")?;
        for (extension, text) in [("key", other.key), ("next-crt", other.certificate)] {
            files::write(&layout.pki_file("operator", extension), text.as_bytes(), 0o600)?;
        }
        assert!(Client::from_kubeconfig(layout.kubeconfig("operator"), USER_AGENT).is_err());
        client(&layout).map(drop)
    }
}
