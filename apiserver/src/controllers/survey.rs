//! Asks the nodes of a restored cluster for their copies of volumes. [`keelson_volume::comparison`] takes the decisions.
//!
//! It runs in the API server, since no other component may call all node agents. Several servers come to the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use keelson_objects::meta;
use keelson_objects::patch::merge_patch;
use keelson_objects::status::StatusError;
use keelson_volume::Volume;
use keelson_volume::comparison::{self, Responses};
use keelson_volume::outdated::{AGENT_PATH, Held, SURVEY};
use keelson_volume::retired::Owner;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::restored::incarnation;
use crate::cluster::Cluster;
use crate::fields::Fields;
use crate::reach::own::read_from_agent;
use crate::registry::{Kind, Verb};
use crate::request::Request;

/// The time between two rounds while a volume waits for nodes, and while one is outdated or a node has not responded.
const POLL: Duration = Duration::from_millis(500);
const SLOW_POLL: Duration = Duration::from_secs(5);
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that stays Ready is waited for so long. One that has died is NotReady well before.
const MAX_WAIT: Duration = Duration::from_secs(120);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const CONCURRENT_NODES: usize = 32;

/// Runs until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    let [volumes, nodes] =
        ["persistentvolumes", "nodes"].map(|resource| cluster.registry().served_resource("", resource));
    let Some((volumes, nodes)) = volumes.zip(nodes).filter(|_| incarnation(cluster) > 0) else {
        return std::future::pending().await;
    };
    let (mut node_changes, mut volume_changes) = (cluster.cache().changes(&nodes), cluster.cache().changes(&volumes));
    let mut silent_since = BTreeMap::new();
    loop {
        let all = |kind: &Kind| Vec::from_iter(cluster.cache().snapshot(kind).iter().filter_map(|it| it.value().ok()));
        let (machines, mut due) = (all(&nodes), all(&volumes));
        let ready = BTreeSet::from_iter(machines.iter().filter(|it| is_ready(it)).map(|it| meta::name(it).to_owned()));
        let known = BTreeSet::from_iter(due.iter().map(|volume| meta::name(volume).to_owned()));
        due.retain(|volume| comparison::is_due(&Volume::of_value(volume), &ready));
        if due.is_empty() {
            drop((machines, due, known));
            silent_since.clear();
            tokio::select! {
                _ = node_changes.changed() => {}
                _ = volume_changes.changed() => {}
            }
            sleep(POLL).await;
            continue;
        }
        let responses = Responses { known, ..ask(cluster, &machines, &ready, &mut silent_since).await };
        let mut is_urgent = false;
        for object in &due {
            let volume = Volume::of_value(object);
            is_urgent |= volume.awaits_nodes() && ready.contains(&volume.node);
            if comparison::survey(&volume, owner_of(object).as_ref(), &responses) != volume.survey
                && let Err(error) = write(cluster, &volumes, &volume, &responses).await
            {
                tracing::warn!(volume = volume.name, %error, "cannot note the survey of a volume, trying again");
            }
        }
        sleep(if is_urgent { POLL } else { SLOW_POLL }).await;
    }
}

fn owner_of(volume: &Value) -> Option<Owner> {
    let claim = Owner::deserialize(volume.at(&["spec", "claimRef"])).ok()?;
    let created = keelson_objects::time::parse(volume.sub("metadata").text("creationTimestamp"))?;
    Some(Owner { since: Some(created.as_second()), ..claim })
}

fn is_ready(node: &Value) -> bool {
    node.sub("status").items("conditions").iter().any(|it| it.text("type") == "Ready" && it.text("status") == "True")
}

/// Asks all nodes, since the backup may show one as down that is up. `silent_since` has those that are Ready and do not respond.
async fn ask(
    cluster: &Cluster,
    nodes: &[Value],
    ready: &BTreeSet<String>,
    silent_since: &mut BTreeMap<String, Instant>,
) -> Responses {
    let asked = stream::iter(nodes).map(async |node| {
        let copies = timeout(NODE_TIMEOUT, read_from_agent::<Vec<Held>>(cluster, node, AGENT_PATH, MAX_RESPONSE_BYTES));
        Some((meta::name(node).to_owned(), copies.await.ok()?.ok()?))
    });
    let copies = asked.buffer_unordered(CONCURRENT_NODES).filter_map(std::future::ready).collect().await;
    let (mut responses, before) = (Responses { copies, ..Responses::default() }, std::mem::take(silent_since));
    for node in ready.iter().filter(|node| !responses.copies.contains_key(*node)) {
        let since = before.get(node).copied().unwrap_or_else(Instant::now);
        silent_since.insert(node.clone(), since);
        let group = if since.elapsed() < MAX_WAIT { &mut responses.awaited } else { &mut responses.given_up };
        group.insert(node.clone());
    }
    responses
}

/// Notes the responses, unless the volume has been switched or restored since before the nodes were asked.
async fn write(cluster: &Cluster, kind: &Arc<Kind>, asked: &Volume, responses: &Responses) -> Result<(), StatusError> {
    let annotate = |object: &mut Value| {
        let volume = Volume::of_value(object);
        let is_same = (&volume.uid, volume.generation(), volume.is_restoring)
            == (&asked.uid, asked.generation(), asked.is_restoring);
        if let Some(survey) = comparison::survey(&volume, owner_of(object).as_ref(), responses).filter(|_| is_same) {
            merge_patch(object, &json!({"metadata": {"annotations": {SURVEY: json!(survey).to_string()}}}));
        }
        Ok(())
    };
    cluster.modify(&Request::own(Verb::Update, kind, "", &asked.name), kind, "", &asked.name, annotate).await.map(drop)
}
