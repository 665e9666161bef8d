//! What the supervisor keeps an eye on beside its processes: which servers the cluster has, whether
//! the machine still has its addresses, whether the cluster has gained an IP family or encryption,
//! and whether the machine was removed or is a duplicate.

use std::ffi::OsStr;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::{Client, annotation};
use keelson_machine::cluster::{Cluster, Layout, Mark, Network, REMOVED, Server, servers};
use keelson_machine::pki::kubeconfig;
use keelson_machine::processes::supervisor;
use keelson_machine::{api, host};
use keelson_membership::certs::renewal;
use keelson_membership::{duplicate, incarnation};
use keelson_objects::keys::SERVERS;
use keelson_process::identity::incarnation::ANNOTATION;
use keelson_process::next_poll;
use keelson_terminal::{Error, Result};
use tokio::time::{Instant, sleep, timeout};

use super::{encryption, second_family};

const PERIOD: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);
/// After this machine could not take up a change of the network.
const RETRY: Duration = Duration::from_secs(60);
/// A worker whose certificate is revoked asks this often whether it has been removed.
const INQUIRY_PERIOD: Duration = Duration::from_secs(30);

/// Never returns.
pub async fn keep(layout: &Layout, cluster: &Cluster) {
    if cluster.is_witness {
        tokio::join!(
            stop_when_removed(layout, cluster),
            follow_address(layout, cluster)
        );
    } else if cluster.network == Network::Host {
        tokio::join!(
            follow_cluster(layout, cluster),
            follow_address(layout, cluster)
        );
    }
    std::future::pending().await
}

/// A witness learns of its removal when it asks for certificates, which sets the mark.
async fn stop_when_removed(layout: &Layout, cluster: &Cluster) {
    loop {
        next_poll(PERIOD).await;
        if Mark::Removed.is_set(layout) {
            tracing::warn!("this witness was removed from the cluster, and stops");
            keelson(layout, cluster, &["down".as_ref()]).await;
        }
    }
}

async fn follow_cluster(layout: &Layout, cluster: &Cluster) {
    if cluster.is_alone() {
        return;
    }
    let client = match api::client_of_any_server(layout, cluster) {
        Ok(client) => client,
        Err(error) => {
            return tracing::error!(%error, "this machine will not discover other servers");
        }
    };
    let (mut next_attempt, mut next_inquiry) = (Instant::now(), Instant::now());
    loop {
        let learnt = timeout(TIMEOUT, learn_servers(layout, cluster, &client)).await;
        if !matches!(learnt, Ok(Ok(()))) {
            tracing::debug!(?learnt, "the servers stay as they are known");
        }
        let response = timeout(TIMEOUT, client.all::<Node>().get(&cluster.node_names()[0])).await;
        let is_revoked = matches!(&response, Ok(Err(error)) if error.is_revoked());
        if is_revoked && !cluster.is_server() && Instant::now() >= next_inquiry {
            // A worker that was away at its removal cannot read its Node. It is told when it asks
            // for a certificate.
            if let Err(error) = renewal::renew(layout, cluster, true).await {
                tracing::warn!(%error, "the API servers reject this node");
            }
            next_inquiry = Instant::now() + INQUIRY_PERIOD;
        }
        let node = response.ok().and_then(|node| node.ok());
        if node.as_ref().is_some_and(is_removed) || Mark::Removed.is_set(layout) {
            tracing::warn!("this machine was removed from the cluster, and stops");
            if let Err(error) = Mark::Removed.set(layout) {
                tracing::error!(%error, "the next `keelson up` will bring the node back");
            }
            keelson(layout, cluster, &["down".as_ref()]).await;
        }
        stop_if_duplicate(layout, cluster, node.as_ref()).await;
        if may_lack_a_family(cluster, node.as_ref())
            && Instant::now() >= next_attempt
            && let Ok(Some(ranges)) =
                timeout(TIMEOUT, second_family::published(&client, &cluster.ranges)).await
        {
            tracing::info!(pods = %ranges.pods, services = %ranges.services, "the cluster has a second IP family");
            up(layout, cluster, &ranges.as_flags()).await;
            next_attempt = Instant::now() + RETRY;
        }
        if Instant::now() >= next_attempt
            && let Ok(Some(setting)) =
                timeout(TIMEOUT, encryption::later_setting(&client, cluster)).await
        {
            tracing::info!(
                setting.enabled,
                "a server has switched the encryption of the network"
            );
            up(layout, cluster, &setting.as_flags()).await;
            next_attempt = Instant::now() + RETRY;
        }
        sleep(PERIOD).await;
    }
}

async fn learn_servers(layout: &Layout, cluster: &Cluster, client: &Client) -> Result<()> {
    let slice = client
        .namespaced::<EndpointSlice>("default")
        .get("kubernetes")
        .await;
    let notes = slice
        .map_err(|error| Error::tried("ask for the servers", error))?
        .metadata
        .annotations;
    let (mut notes, incarnation) = (
        notes.unwrap_or_default(),
        incarnation::current(layout, cluster)?,
    );
    // A restored store lists the servers of its backup, until its API server has replaced them.
    let is_current =
        notes.get(ANNOTATION).map_or(Ok(0), |number| number.parse()) == Ok(incarnation);
    let Some(listed) = notes.remove(SERVERS).filter(|_| is_current) else {
        return Ok(());
    };
    let working: Vec<Server> = listed
        .split(',')
        .filter_map(|address| Server::at(address.parse().ok()?))
        .collect();
    let known = servers::known(layout);
    let mut all = known.clone();
    // One that is away may be the first to come back: it is forgotten with its node.
    if known.iter().any(|server| !working.contains(server)) {
        let nodes: Vec<_> = api::nodes(client)
            .await?
            .iter()
            .filter_map(api::address)
            .collect();
        all.retain(|server| working.contains(server) || nodes.contains(&server.address));
    }
    all.extend(working.iter().filter(|server| !known.contains(server)));
    all.retain(|server| Some(*server) != Server::own(cluster));
    if all == known {
        return Ok(());
    }
    tracing::info!(servers = ?all, "the cluster's other servers");
    kubeconfig::write_for_components(layout, cluster, &all)?;
    servers::remember(layout, &all, incarnation)
}

fn is_removed(node: &Node) -> bool {
    annotation(&node.metadata, REMOVED).is_some()
}

/// A worker waits for its node's second podCIDR, which costs no request. A server cannot: its
/// controllers may be the leaders.
fn may_lack_a_family(cluster: &Cluster, node: Option<&Node>) -> bool {
    let pod_cidrs = node.and_then(|node| node.spec.as_ref()?.pod_cidrs.as_ref());
    cluster.ranges.pods.second.is_none()
        && (cluster.is_server() || pod_cidrs.is_some_and(|all| all.len() > 1))
}

async fn follow_address(layout: &Layout, cluster: &Cluster) {
    loop {
        next_poll(PERIOD).await;
        if keeps_its_only_address(cluster) && duplicate::refuse(layout).is_ok() {
            continue;
        }
        if let Err(error) = host::network::ensure_overlay_addresses(cluster).await {
            tracing::warn!(%error, "other nodes cannot reach this one");
        }
        stop_if_duplicate(layout, cluster, None).await;
        let (own, before) = (layout.clone(), cluster.clone());
        let choose = move || {
            host::choose_address(&own, &before)
                .map(|first| (first, host::choose_second_address(&before)))
        };
        // A machine that is off every network waits for the next one.
        if let Ok(Ok((address, second))) = keelson_process::spawn_blocking(choose).await
            && !address.is_loopback()
            && (Some(address) != cluster.address
                || second.is_some() && second != cluster.second_address)
        {
            tracing::warn!(%address, ?second, before = ?cluster.address, "this machine has another address");
            up(layout, cluster, &[]).await;
        }
    }
}

/// The usual case, in which there is nothing to choose and nobody to look for at an earlier
/// address.
fn keeps_its_only_address(cluster: &Cluster) -> bool {
    let is_kept = cluster
        .address
        .is_some_and(|address| !address.is_loopback() && host::is_here(address));
    is_kept && cluster.ranges.pods.second.is_none()
}

async fn stop_if_duplicate(layout: &Layout, cluster: &Cluster, node: Option<&Node>) {
    if let Err(error) = duplicate::watch(layout, cluster, node).await {
        tracing::error!("{error}");
        // A pod's preStop hook would speak for the pod on the other machine.
        keelson(
            layout,
            cluster,
            &["down".as_ref(), "--grace-period=0".as_ref()],
        )
        .await;
    }
}

async fn up(layout: &Layout, cluster: &Cluster, flags: &[String]) {
    let mut words: Vec<&OsStr> = vec![
        "up".as_ref(),
        "--binaries".as_ref(),
        cluster.binaries.as_ref(),
    ];
    words.extend(flags.iter().map(OsStr::new));
    keelson(layout, cluster, &words).await;
}

/// As a process of its own, since it ends or reloads the supervisor. What it prints goes into the
/// supervisor's log.
async fn keelson(layout: &Layout, cluster: &Cluster, words: &[&OsStr]) {
    // A package may have replaced this binary's file.
    let binary = std::env::current_exe()
        .ok()
        .filter(|binary| binary.exists());
    let mut command =
        tokio::process::Command::new(binary.unwrap_or_else(|| cluster.binaries.join("keelson")));
    if let Err(error) = command
        .args(words)
        .arg("--root")
        .arg(layout.root())
        .env(supervisor::STORED_SETTINGS, "1")
        .status()
        .await
    {
        tracing::error!(%error, ?words, "cannot run keelson");
    }
}
