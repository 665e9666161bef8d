//! What `up`, `join`, `status` and `certs revoke` do about the encrypted network.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_client::nodes::is_ready;
use keelson_client::{Client, Patch, annotation};
use keelson_machine::api;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::supervisor;
use keelson_mesh::{ANNOTATION, PORT, PeerReport, RELAY_PORT, Report, Via, is_overlay_address};
use keelson_supervisor::daemon::encryption;
use keelson_terminal::{Error, Progress, Result, in_time, retry, say};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(10);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(90);
/// This is longer than a node that has just been switched off stays Ready.
const PROOF_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(250);

/// The tunnels of this machine, by their nodes.
pub type Reports = BTreeMap<String, Report>;

fn name(node: &Node) -> String {
    node.metadata.name.clone().unwrap_or_default()
}

fn has_key(node: &Node) -> bool {
    annotation(&node.metadata, ANNOTATION).is_some()
}

fn is_behind_nat(node: &Node) -> bool {
    api::address(node).is_some_and(|address| is_overlay_address(&name(node), address))
}

/// Fails if switching the encryption would cut nodes off for good. Nothing has been changed yet.
pub async fn check_switch(layout: &Layout, enable: bool) -> Result<()> {
    let Some(cluster) =
        Cluster::load(layout)?.filter(|cluster| cluster.networking.is_encrypted() != enable)
    else {
        return Ok(());
    };
    if !cluster.is_server() || enable && !supervisor::is_running(layout) {
        return Ok(());
    }
    let nodes = api::nodes(&api::client(layout)?)
        .await
        .map_err(|error| error.hint("start the cluster first: keelson up"))?;
    let has_other_version = |node: &Node| {
        let info = node
            .status
            .as_ref()
            .and_then(|status| status.node_info.as_ref());
        info.is_some_and(|info| {
            !info
                .kubelet_version
                .starts_with(keelson_process::version::KUBERNETES)
        })
    };
    let obstacles = nodes.iter().filter(|node| {
        if enable {
            has_other_version(node)
        } else {
            is_behind_nat(node)
        }
    });
    let obstacles = Vec::from_iter(
        obstacles
            .map(name)
            .filter(|node| !cluster.node_names().contains(node)),
    );
    let (why, hint) = match enable {
        true => (
            "these nodes run another version, and may not be able to encrypt",
            "upgrade or remove them first",
        ),
        false => (
            "these nodes are behind NAT, and need the encrypted network",
            "remove them first: keelson node remove NAME",
        ),
    };
    if obstacles.is_empty() {
        Ok(())
    } else {
        Err(Error::new(why).listing(obstacles).hint(hint))
    }
}

/// After a start: tells the cluster of this machine's setting, and if that is new, waits until the
/// other machines have followed.
pub async fn share_setting(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let Some(setting) = cluster.networking.encryption else {
        return Ok(());
    };
    let client = api::client(layout)?;
    for node in cluster.node_names().iter().filter(|_| !setting.enabled) {
        remove_key(&client, node).await?;
    }
    if !cluster.is_server() || !encryption::publish(&client, setting).await? {
        return Ok(());
    }
    say!(
        "\nSwitching the encryption of the network {} on all nodes.",
        if setting.enabled { "on" } else { "off" }
    );
    if !setting.enabled {
        say!(
            "Warning: whoever can read or forge packets between the machines can read the pods' traffic, and reach them."
        );
    }
    let followed = async || {
        let mut left = api::nodes(&client).await?;
        left.retain(|node| has_key(node) != setting.enabled);
        let error =
            Error::new("these nodes have not switched yet, and their pods reach no other node")
                .listing(left.iter().map(name).collect());
        if left.iter().any(is_ready) {
            Err(error.hint("see `keelson logs supervisor` there"))
        } else {
            Ok(left)
        }
    };
    for node in retry(SWITCH_TIMEOUT, POLL, followed).await? {
        say!(
            "The node {} is not Ready. It will switch when it is back.",
            name(&node)
        );
    }
    Ok(())
}

/// Fails unless this machine's tunnel gets to every node that is Ready. Warns of a path that works
/// only over TCP.
pub async fn prove(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if !cluster.networking.is_encrypted() {
        return Ok(());
    }
    let (own, client) = (cluster.machine_name(), api::client(layout)?);
    let without_udp = async || {
        let mut peers = api::nodes(&client).await?;
        peers.retain(|node| name(node) != own && is_ready(node) && has_key(node));
        let report = Report::read(&layout.node_runtime(&own)).unwrap_or_default();
        let path = |node: &Node| report.peers.get(&name(node)).filter(|path| path.works());
        let unreached = Vec::from_iter(peers.iter().filter(|node| path(node).is_none()).map(name));
        if !unreached.is_empty() {
            let what = "this machine has joined, but WireGuard does not get to these nodes, so neither do its pods";
            return Err(Error::new(what).listing(unreached).hint(format!(
                "open UDP port {PORT} between all nodes and TCP port {RELAY_PORT} of the servers, and type the command again"
            )));
        }
        let is_direct =
            |path: &PeerReport| matches!(path.via, Some(Via::Direct(_))) && !path.lacks_proof;
        peers.retain(|node| {
            !cluster.is_behind_nat() && !is_behind_nat(node) && !path(node).is_some_and(is_direct)
        });
        Ok(Vec::from_iter(peers.iter().map(name)))
    };
    Progress::unnumbered()
        .step(
            "Trying the encrypted network",
            retry(PROOF_TIMEOUT, POLL, &without_udp),
        )
        .await?;
    let all_direct = async || match without_udp().await {
        Ok(relayed) if !relayed.is_empty() => Err(relayed.join(", ")),
        _ => Ok(()),
    };
    if let Err(relayed) = retry(TIMEOUT, POLL, all_direct).await {
        say!(
            "Warning: the traffic to {relayed} takes a slower way over TCP. Open UDP port {PORT} between the nodes."
        );
    }
    Ok(())
}

async fn remove_key(client: &Client, node: &str) -> Result<()> {
    let nodes = client.all::<Node>();
    if !in_time("read the node", TIMEOUT, nodes.find(node))
        .await?
        .is_some_and(|node| has_key(&node))
    {
        return Ok(());
    }
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { ANNOTATION: null } } }));
    in_time(
        "remove the node's WireGuard key",
        TIMEOUT,
        nodes.patch(node, &patch),
    )
    .await
    .map(drop)
}

/// Call it after the API servers have confirmed a revocation of the node's certificates. If the
/// node has a valid one left, it publishes a new key.
pub async fn revoke_key(layout: &Layout, node: &str) -> Result<()> {
    remove_key(&api::client(layout)?, node).await
}

pub fn reports(layout: &Layout, cluster: &Cluster) -> Reports {
    cluster
        .node_names()
        .into_iter()
        .filter_map(|node| Some((node.clone(), Report::read(&layout.node_runtime(&node))?)))
        .collect()
}

/// Compares what the node and this machine do about encryption.
pub fn problems(cluster: &Cluster, node: &Node) -> Vec<String> {
    let peer = name(node);
    match (cluster.networking.is_encrypted(), has_key(node)) {
        _ if cluster.is_trial || !is_ready(node) => Vec::new(),
        (true, false) => vec![format!(
            "node {peer} has no WireGuard key, so its pods reach no other node; see `keelson status` there"
        )],
        (false, true) => {
            vec![format!(
                "node {peer} encrypts and this machine does not; on a server: keelson up --encrypt-network"
            )]
        }
        _ => Vec::new(),
    }
}

pub fn lines(reports: &Reports) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, report) in reports {
        let implementation = if report.in_kernel {
            "kernel"
        } else {
            "userspace"
        };
        lines.extend([
            String::new(),
            format!(
                "{:<24} PATH FROM {node} ({implementation})",
                "WIREGUARD PEER"
            ),
        ]);
        lines.extend(
            report
                .peers
                .iter()
                .map(|(peer, path)| format!("{peer:<24} {}", path.describe(peer))),
        );
    }
    lines
}
