//! The cluster's API, as the operator's identity sees it.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
pub use keelson_client::local_volumes::{address, agent_address};
use keelson_client::{Client, Kubeconfig, ListOptions};
use keelson_remote::USER_AGENT;
use keelson_terminal::{Error, Result, in_time};

use crate::cluster::{Cluster, Layout, servers};
use crate::pki::{Pairs, kubeconfig};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// As the operator, or on a worker as its node, which may see all nodes.
pub fn client(layout: &Layout) -> Result<Client> {
    let cluster = Cluster::load(layout)?;
    cluster.iter().try_for_each(|cluster| {
        cluster.refuse_witness("it has no access to the API; ask a server")
    })?;
    let worker = cluster
        .filter(|cluster| !cluster.is_server())
        .and_then(|cluster| cluster.joined);
    client_as(
        layout,
        worker.as_ref().map_or("operator", |joined| &joined.node),
    )
}

/// As this machine's node. Unlike the operator's on a server, it knows the other servers.
pub fn client_of_any_server(layout: &Layout, cluster: &Cluster) -> Result<Client> {
    client_as(layout, &cluster.node_names()[0])
}

fn client_as(layout: &Layout, identity: &str) -> Result<Client> {
    let path = layout.kubeconfig(identity);
    let client = || Client::from_kubeconfig(&path, USER_AGENT);
    // The supervisor may be renewing the certificate, and have replaced only its key so far.
    let after_renewal = |error| match path.exists().then(|| Pairs::lock_in_time(layout)) {
        Some(Ok(Some(_pairs))) => client(),
        _ => Err(error),
    };
    client()
        .or_else(after_renewal)
        .map_err(|error| Error::tried(format!("use {}", path.display()), error))
}

/// For the REST API of one of the cluster's own servers, so through no proxy.
pub fn https(tls: rustls::ClientConfig) -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
}

/// What each API server says the nodes are. All are asked at once.
pub async fn nodes_by_server(
    layout: &Layout,
    cluster: &Cluster,
) -> Vec<(String, Result<Vec<Node>>)> {
    if cluster.is_witness {
        return Vec::new();
    }
    let ask = async |address: &String| {
        let failed =
            |error: &dyn std::fmt::Display| Error::tried("use the node's kubeconfig", error);
        let mut own = Kubeconfig::read(layout.kubeconfig(&cluster.node_names()[0]))
            .map_err(|error| failed(&error))?;
        own.servers = vec![address.clone()];
        nodes(&Client::new(own.into_options(USER_AGENT)).map_err(|error| failed(&error))?).await
    };
    let addresses = kubeconfig::grpc_addresses(cluster, &servers::known(layout));
    let responses = futures::future::join_all(addresses.iter().map(&ask)).await;
    addresses.into_iter().zip(responses).collect()
}

/// The nodes, or why they cannot be listed.
pub async fn nodes(client: &Client) -> Result<Vec<Node>> {
    let listed = in_time(
        "list the nodes",
        RESPONSE_TIMEOUT,
        client.all::<Node>().list(&ListOptions::default()),
    )
    .await?;
    Ok(listed.items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Network;
    use crate::{files, pki};

    #[tokio::test]
    async fn a_client_does_not_fail_on_half_of_a_renewal() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, cluster) = (
            Layout::new(root.path()),
            Cluster::new(0, Network::Host, 1, 1, Default::default()),
        );
        pki::ensure(&layout, &cluster, &[])?;
        kubeconfig::write(&layout, "operator", "https://127.0.0.1:1", false)?;
        let other = Pairs::lock(&layout)?.read("node-1")?;
        for (extension, text) in [("key", other.key), ("next-crt", other.certificate)] {
            files::write(
                &layout.pki_file("operator", extension),
                text.as_bytes(),
                0o600,
            )?;
        }
        assert!(Client::from_kubeconfig(layout.kubeconfig("operator"), USER_AGENT).is_err());
        client(&layout).map(drop)
    }
}
