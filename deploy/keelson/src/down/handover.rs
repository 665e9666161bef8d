//! Hands the machine's volumes over to their standbys before it stops. That is a move, and so loses
//! no write.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use keelson_client::local_volumes::{annotate, state_of};
use keelson_client::{Client, DeleteOptions, ListOptions};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::{Presence, Record};
use keelson_machine::requests::unless_gone;
use keelson_machine::{api, plan};
use keelson_supervisor::daemon;
use keelson_terminal::{Error, Result, in_time, output, say};
use keelson_volumes::moves::{REQUEST, TO_STANDBY};
use keelson_volumes::standby::Freshness;
use keelson_volumes::storage::directories::NODE;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};

use crate::installation::sized::Directory;
use crate::volume::claims::UNFINISHED;
use crate::volume::moves::{Moves, bound_claim, claims_of};

const POLL: Duration = Duration::from_millis(200);
/// The other machines may have stopped already. But a slow machine is at its busiest while it shuts
/// down, and to give up loses writes.
const API_TIMEOUT: Duration = Duration::from_secs(20);
/// A handover may take this long before its pods' grace period, and again after it.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the nodes on which a volume stays that has a standby. The machine stops whatever fails
/// here. `grace` limits each pod's grace period, in seconds.
pub async fn to_standbys(layout: &Layout, cluster: &Cluster, grace: u32) -> Vec<String> {
    let mut with_volumes = Vec::new();
    for node in cluster.node_names() {
        let has_agent = !matches!(
            Record::find(layout, &plan::agent_process(&node)),
            Presence::Gone
        );
        if !has_agent || !Directory::of(layout, &node).0.exists() {
            continue;
        }
        match find_volumes(layout, cluster, &node).await {
            Ok((_, volumes)) if volumes.is_empty() => {}
            Ok((client, volumes)) => {
                if let Err(error) = hand_over(&client, cluster, &node, &volumes, grace).await {
                    output::warn(format_args!("Warning: {error}"));
                    with_volumes.push(node);
                }
            }
            Err(error) => output::warn(format_args!(
                "Warning: any volume that has a standby stays here: {error}"
            )),
        }
    }
    with_volumes
}

/// Sends the standbys what the pods of these nodes have written up to their end, since the volumes
/// may yet fail over.
pub async fn send_last_writes(
    layout: &Layout,
    cluster: &Cluster,
    facts: &plan::Facts,
    nodes: &[String],
) {
    for node in nodes {
        if daemon::update_standbys(layout, cluster, facts, node).await {
            say!("The standbys have all writes to the volumes that stay on {node}.");
        } else {
            output::warn(format_args!(
                "Warning: a failover from {node} may lose the last writes; its agent's log says why."
            ));
        }
    }
}

/// Returns the node's volumes of which another machine has a copy that is not newer.
async fn find_volumes(
    layout: &Layout,
    cluster: &Cluster,
    node: &str,
) -> Result<(Client, Vec<PersistentVolume>)> {
    let (client, own) = (api::client(layout)?, cluster.node_names());
    let mut volumes = paired_volumes(&client, node).await?;
    volumes.retain(|volume| {
        let volume = state_of(volume);
        let is_elsewhere = !own.iter().any(|own| volume.standby() == Some(own));
        is_elsewhere && volume.freshness() != Freshness::Missing && !volume.depends_on_standby()
    });
    Ok((client, volumes))
}

async fn hand_over(
    client: &Client,
    cluster: &Cluster,
    node: &str,
    volumes: &[PersistentVolume],
    grace: u32,
) -> Result<()> {
    say!("Handing volumes over to their standbys.");
    let mut moves = Moves::new(client, node);
    for volume in volumes {
        moves.request(volume, TO_STANDBY).await?;
    }
    if let Err(error) = follow(client, &mut moves, grace).await {
        // The move would otherwise stop the pods once more after the next start.
        for volume in paired_volumes(client, node).await? {
            if state_of(&volume).moves.request.as_deref() == Some(TO_STANDBY) {
                in_time(
                    "cancel a move",
                    API_TIMEOUT,
                    annotate(client, &volume, json!({REQUEST: null})),
                )
                .await?;
            }
        }
        return Err(error);
    }
    if cluster.is_server() {
        let claims = volumes.iter().filter_map(bound_claim);
        await_successors(
            client,
            claims
                .filter(|claim| moves.failed.iter().all(|(failed, _)| failed != claim))
                .collect(),
        )
        .await;
    }
    moves.check()
}

async fn paired_volumes(client: &Client, node: &str) -> Result<Vec<PersistentVolume>> {
    let own = ListOptions::labels(format!("{NODE}={node}"));
    let mut volumes = in_time("list the volumes", API_TIMEOUT, client.all().list(&own))
        .await?
        .items;
    volumes.retain(|volume| state_of(volume).pair.is_some());
    Ok(volumes)
}

async fn follow(client: &Client, moves: &mut Moves<'_>, grace: u32) -> Result<()> {
    let (mut deadline, mut grace_ends) = (Instant::now() + STEP_TIMEOUT, None);
    while !moves.is_done() {
        let round = async {
            sleep(POLL).await;
            moves.poll().await?;
            end_pods(client, moves, grace).await
        };
        let Ok(ending) = timeout_at(deadline, round).await else {
            return Err(Error::new("the handover takes too long")
                .listing(Vec::from_iter(moves.unfinished())));
        };
        if let Ok(Some(longest)) = ending {
            let (began, known) = grace_ends.get_or_insert((Instant::now(), longest));
            *known = longest.max(*known);
            deadline = Instant::now().min(*began + *known) + STEP_TIMEOUT;
        }
    }
    Ok(())
}

/// Deletes the pods that the moves wait for, since no PodDisruptionBudget keeps a machine running.
/// Returns their longest grace period.
async fn end_pods(client: &Client, moves: &Moves<'_>, grace: u32) -> Result<Option<Duration>> {
    let mut longest = None;
    let unfinished = format!("spec.nodeName={},{UNFINISHED}", moves.node);
    for pod in pods(client, &unfinished)
        .await?
        .iter()
        .filter(|pod| moves.await_pods(&claims_of(pod)))
    {
        let own = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.termination_grace_period_seconds);
        let (seconds, metadata) = (own.unwrap_or(i64::MAX).min(grace.into()), &pod.metadata);
        if metadata
            .deletion_grace_period_seconds
            .is_none_or(|present| present > seconds)
        {
            let [namespace, name, uid] = [&metadata.namespace, &metadata.name, &metadata.uid]
                .map(|it| it.as_deref().unwrap_or_default());
            let how = DeleteOptions::of_uid(uid).grace_period_seconds(seconds);
            in_time(
                "delete a pod",
                API_TIMEOUT,
                unless_gone(client.namespaced::<Pod>(namespace).delete(name, &how)),
            )
            .await?;
        }
        longest = longest.max(Some(Duration::from_secs(seconds.unsigned_abs())));
    }
    Ok(longest)
}

/// Keeps this server up for a while, since the pods with these claims may need its controllers to
/// get Ready.
async fn await_successors(client: &Client, claims: Vec<String>) {
    let is_starting = |pod: &Pod| {
        let mut conditions = pod
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        claims_of(pod).iter().any(|claim| claims.contains(claim))
            && !conditions.any(|it| it.type_ == "Ready" && it.status == "True")
    };
    let deadline = Instant::now() + STEP_TIMEOUT;
    for namespace in BTreeSet::from_iter(claims.iter().filter_map(|claim| claim.split('/').next()))
    {
        let unfinished = format!("metadata.namespace={namespace},{UNFINISHED}");
        while Instant::now() < deadline
            && pods(client, &unfinished)
                .await
                .is_ok_and(|pods| pods.iter().any(is_starting))
        {
            sleep(POLL).await;
        }
    }
}

async fn pods(client: &Client, fields: &str) -> Result<Vec<Pod>> {
    Ok(in_time(
        "list the pods",
        API_TIMEOUT,
        client.all().list(&ListOptions::fields(fields)),
    )
    .await?
    .items)
}
