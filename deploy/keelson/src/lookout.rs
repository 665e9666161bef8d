//! What the supervisor keeps an eye on beside its processes: which servers the cluster has, whether the machine still has its
//! address, and whether it was removed from the cluster.

use std::ffi::OsStr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::Client;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Network};
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::servers::{self, Server};
use crate::standing::{Mark, REMOVED};
use crate::{api, kubeconfig, machine};

const LOOK_EVERY: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(5);
/// Where the API servers list those of them that work.
const SERVERS: &str = "keelson.dev/servers";

/// Never returns.
pub async fn keep(layout: &Layout, cluster: &Cluster) {
    if cluster.network == Network::Host {
        tokio::join!(follow_cluster(layout, cluster), follow_address(layout, cluster));
    }
    std::future::pending().await
}

async fn follow_cluster(layout: &Layout, cluster: &Cluster) {
    if cluster.is_alone() {
        return;
    }
    let client = match api::client_of_any_server(layout, cluster) {
        Ok(client) => client,
        Err(error) => return tracing::error!(%error, "this machine will not hear of other servers"),
    };
    loop {
        let learnt = timeout(PATIENCE, learn_servers(layout, cluster, &client)).await;
        if !matches!(learnt, Ok(Ok(()))) {
            tracing::debug!(?learnt, "the servers stay as they are known");
        }
        if timeout(PATIENCE, is_removed(cluster, &client)).await == Ok(true) {
            tracing::warn!("this machine was removed from the cluster, and stops");
            if let Err(error) = Mark::Removed.set(layout) {
                tracing::error!(%error, "the next `keelson up` will bring the node back");
            }
            keelson(layout, cluster, &["down".as_ref()]).await;
        }
        sleep(LOOK_EVERY).await;
    }
}

async fn learn_servers(layout: &Layout, cluster: &Cluster, client: &Client) -> Result<()> {
    let slice = client.namespaced::<EndpointSlice>("default").get("kubernetes").await;
    let notes = slice.map_err(|error| Error::tried("ask for the servers", error))?.metadata.annotations;
    let Some(listed) = notes.unwrap_or_default().remove(SERVERS) else { return Ok(()) };
    let working: Vec<Server> = listed.split(',').filter_map(|door| Server::at(door.parse().ok()?)).collect();
    let known = servers::known(layout);
    let mut all = known.clone();
    // One that is away may be the first to come back: it is forgotten with its node.
    if known.iter().any(|server| !working.contains(server)) {
        let nodes: Vec<_> = api::nodes(client).await?.iter().filter_map(api::address).collect();
        all.retain(|server| working.contains(server) || nodes.contains(&server.address));
    }
    all.extend(working.iter().filter(|server| !known.contains(server)));
    all.retain(|server| Some(*server) != Server::own(cluster));
    if all == known {
        return Ok(());
    }
    tracing::info!(servers = ?all, "the cluster's other servers");
    kubeconfig::write_for_components(layout, cluster, &all)?;
    servers::remember(layout, &all)
}

async fn is_removed(cluster: &Cluster, client: &Client) -> bool {
    let node = client.all::<Node>().get(&cluster.node_names()[0]).await;
    node.is_ok_and(|node| node.metadata.annotations.is_some_and(|notes| notes.contains_key(REMOVED)))
}

async fn follow_address(layout: &Layout, cluster: &Cluster) {
    loop {
        sleep(LOOK_EVERY).await;
        let (place, before) = (layout.clone(), cluster.clone());
        let chosen = tokio::task::spawn_blocking(move || machine::choose_address(&place, &before)).await;
        // A machine that is off every network waits for the next one.
        if let Ok(Ok(address)) = chosen
            && !address.is_loopback()
            && Some(address) != cluster.address
        {
            tracing::warn!(%address, before = ?cluster.address, "this machine has another address");
            keelson(layout, cluster, &["up".as_ref(), "--binaries".as_ref(), cluster.binaries.as_ref()]).await;
        }
    }
}

/// As a process of its own, since it ends or reloads the supervisor. What it prints goes into the supervisor's log.
async fn keelson(layout: &Layout, cluster: &Cluster, words: &[&OsStr]) {
    // A package may have replaced this program's file.
    let program = std::env::current_exe().ok().filter(|program| program.exists());
    let mut command = tokio::process::Command::new(program.unwrap_or_else(|| cluster.binaries.join("keelson")));
    if let Err(error) =
        command.args(words).arg("--root").arg(layout.root()).env(crate::config::STORED_SETTINGS, "1").status().await
    {
        tracing::error!(%error, ?words, "cannot run keelson");
    }
}
