//! Finds another machine that runs as this machine's node. Only proof counts: the node's
//! certificate in a TLS handshake, the ID of its member of the store, or a renewal of its Lease.
//! That something else has the machine's former address does not.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use keelson_client::nodes::is_ready;
use keelson_client::{Client, Kubeconfig};
use keelson_machine::cluster::{Cluster, Layout, url};
use keelson_machine::pki::Certificate;
use keelson_machine::processes::{Presence, Record};
use keelson_machine::store::{Access, records};
use keelson_machine::{api, files, host, plan};
use keelson_process::identity::Bundle;
use keelson_terminal::say;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::incarnation;

/// A start waits so long for machines that are off. It allows for one lost SYN.
const TIMEOUT: Duration = Duration::from_secs(2);
/// An agent renews its Lease every 10 seconds.
const LEASE_TIMEOUT: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(500);

/// The address, if this machine's agent or its member of the store runs there.
pub async fn at(layout: &Layout, cluster: &Cluster, address: Option<IpAddr>) -> Option<IpAddr> {
    let address = address?;
    let (agent, member) = tokio::join!(
        handshake(layout, cluster, address, cluster.ports().node),
        member(layout, cluster, address)
    );
    agent.or(member)
}

async fn member(layout: &Layout, cluster: &Cluster, address: IpAddr) -> Option<IpAddr> {
    let own = Some(records::member_ids(layout, cluster))
        .filter(|own| cluster.open_store && !own.is_empty())?;
    let access = Access::own(layout).ok()?;
    let status = timeout(
        TIMEOUT,
        access.status(&url(address, cluster.ports().store_client)),
    )
    .await
    .ok()?
    .ok()?;
    own.contains(&status.header?.member_id).then_some(address)
}

/// The address that the cluster has for the node, if it is another machine's and the node's agent
/// runs there.
pub async fn at_address_of(layout: &Layout, cluster: &Cluster, node: &Node) -> Option<IpAddr> {
    let agent = api::agent_address(node).filter(|agent| !host::is_here(agent.ip()))?;
    handshake(layout, cluster, agent.ip(), agent.port()).await
}

async fn handshake(
    layout: &Layout,
    cluster: &Cluster,
    address: IpAddr,
    port: u16,
) -> Option<IpAddr> {
    let node = cluster.node_names().into_iter().next()?;
    let ca = files::text(&layout.pki_file("ca", "crt"))
        .ok()?
        .into_bytes();
    let connector = TlsConnector::from(Arc::new(
        Bundle::of_cluster(&ca)
            .ok()?
            .client_config()
            .with_no_client_auth(),
    ));
    let name = node.clone().try_into().ok()?;
    let connected = async {
        connector
            .connect(name, TcpStream::connect((address, port)).await?)
            .await
    };
    let stream = timeout(TIMEOUT, connected).await.ok()?.ok()?;
    let shown = Certificate::of_der(stream.get_ref().1.peer_certificates()?.first()?)?;
    // A restored server may have the name of the one that it supersedes.
    let is_same = shown.name == format!("system:node:{node}")
        && incarnation::current(layout, cluster).is_ok_and(|own| own == shown.incarnation);
    is_same.then_some(address)
}

/// Asks the other servers where the node is. With `is_other_hardware`, that may be another machine
/// with the same address.
pub async fn by_the_cluster(
    layout: &Layout,
    cluster: &Cluster,
    is_other_hardware: bool,
) -> Option<IpAddr> {
    let name = cluster.node_names().into_iter().next()?;
    // Right after a restore, its certificate and its kubeconfig would lead to the servers that it
    // supersedes.
    if Certificate::read(layout, &name).ok()?.incarnation
        != incarnation::current(layout, cluster).ok()?
    {
        return None;
    }
    let (client, node) = read_node(layout, &name).await?;
    if let Some(address) = at_address_of(layout, cluster, &node).await {
        return Some(address);
    }
    // A firewall may keep workers from each other.
    let address =
        api::address(&node).filter(|address| is_other_hardware || !host::is_here(*address))?;
    if !is_ready(&node)
        || !matches!(
            Record::find(layout, &plan::agent_process(&name)),
            Presence::Gone
        )
    {
        return None;
    }
    say!(
        "The node {name} was Ready at {address}. Checking that no other machine renews its Lease."
    );
    timeout(LEASE_TIMEOUT, renewal(&client, &name))
        .await
        .ok()
        .map(|()| address)
}

/// From the first API server that responds.
async fn read_node(layout: &Layout, name: &str) -> Option<(Client, Node)> {
    let kubeconfig = Kubeconfig::read(layout.kubeconfig(name)).ok()?;
    let read = |server: &String| {
        let mut own = kubeconfig.clone();
        own.servers = vec![server.clone()];
        Box::pin(async move {
            let client = Client::new(own.into_options(keelson_remote::USER_AGENT)).map_err(drop)?;
            let node = client.all::<Node>().get(name).await.map_err(drop)?;
            Ok::<_, ()>((client, node))
        })
    };
    // This server's own does not run yet.
    let others = kubeconfig
        .servers
        .iter()
        .filter(|server| !server.starts_with("https://127.0.0.1:"));
    let reads: Vec<_> = others.map(read).collect();
    if reads.is_empty() {
        return None;
    }
    Some(
        timeout(TIMEOUT, futures::future::select_ok(reads))
            .await
            .ok()?
            .ok()?
            .0,
    )
}

/// Resolves when the Lease has been renewed. No clocks are compared.
async fn renewal(client: &Client, node: &str) {
    let mut first = None;
    loop {
        let lease = client
            .namespaced::<Lease>("kube-node-lease")
            .get(node)
            .await;
        if let Some(time) = lease.ok().and_then(|lease| lease.spec?.renew_time)
            && *first.get_or_insert(time.0) != time.0
        {
            return;
        }
        sleep(POLL).await;
    }
}
