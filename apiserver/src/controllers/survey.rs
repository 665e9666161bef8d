//! Asks the nodes for their copies of the volumes that are in doubt.
//! [`keelson_volumes::comparison`] takes the decisions.
//!
//! It runs in the API server, since no other component may call all node agents. Several servers
//! come to the same result.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::reach::agents::agent_address;
use apiserver_cluster::reach::own::{get_from_agent, post_to_agent, read_from_agent};
use apiserver_cluster::request::Request;
use apiserver_registry::{Kind, Verb};
use apiserver_validation::fields::Fields;
use futures::{StreamExt as _, stream};
use keelson_formats::quantity::Quantity;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_objects::value::merge_patch;
use keelson_volumes::Volume;
use keelson_volumes::comparison::{self, Responses};
use keelson_volumes::image::{Action, OPERATION, Operation, REPORT};
use keelson_volumes::moves::ARRIVAL;
use keelson_volumes::outdated::{AGENT_PATH, Held, KEEP_PATH, Newer, SURVEY, Survey};
use keelson_volumes::retired::Owner;
use keelson_volumes::storage::sized;
use serde::Deserialize as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

/// The time between two rounds while a volume waits for nodes, and while one is outdated or a node
/// has not responded.
const POLL: Duration = Duration::from_millis(500);
const SLOW_POLL: Duration = Duration::from_secs(5);
/// The time in which a node has to show that it is up, and the time that it then gets to read its
/// disks.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);
const NODE_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest that all this delays the start of the server.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that stays Ready is waited for so long. One that has died is NotReady well before.
const MAX_WAIT: Duration = Duration::from_secs(120);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const CONCURRENT_NODES: usize = 32;

pub(super) fn kinds(cluster: &Cluster) -> Option<(Arc<Kind>, Arc<Kind>)> {
    let served = |resource| cluster.registry().served_resource("", resource);
    served("persistentvolumes").zip(served("nodes"))
}

pub(super) fn all(cluster: &Cluster, kind: &Kind) -> Vec<Value> {
    cluster
        .cache()
        .snapshot(kind)
        .iter()
        .filter_map(|entry| entry.value().ok())
        .collect()
}

/// The volumes as the server has found them at its start. Its store may be on a disk that has gone
/// back in time, which only the other nodes can tell.
#[derive(Default)]
pub struct Start {
    volumes: Vec<Volume>,
    /// The nodes that have not compared their copies with those volumes yet.
    unheard: RefCell<BTreeSet<String>>,
}

impl Start {
    /// Asks the nodes that are up, before the server serves.
    pub async fn check(cluster: &Cluster) -> Start {
        let Some((volumes, nodes)) = kinds(cluster) else {
            return Start::default();
        };
        let (volumes, nodes) = (
            cluster.cache().snapshot(&volumes),
            cluster.cache().snapshot(&nodes),
        );
        let volumes = volumes
            .iter()
            .filter_map(|entry| Some(Volume::of_value(&entry.value().ok()?)));
        // A survey that has heard nobody yet, as after a restore, asks each node itself. Beginning
        // it again would stop a running volume.
        let is_surveyed = |volume: &Volume| {
            volume
                .survey
                .as_ref()
                .is_some_and(|it| !it.is_complete && it.heard.is_empty())
        };
        let volumes = Vec::from_iter(
            volumes.filter(|volume| volume.remembered().is_some() && !is_surveyed(volume)),
        );
        let names = BTreeSet::from_iter(nodes.iter().map(|entry| entry.name().to_owned()));
        if volumes.is_empty() || names.len() < 2 {
            return Start::default();
        }
        let start = Start {
            volumes,
            unheard: names.into(),
        };
        let _ = timeout(START_TIMEOUT, start.ask_unheard(cluster, |_| true)).await;
        start
    }

    /// Asks the other nodes when they are Ready. Runs until the future is dropped.
    pub async fn finish(&self, cluster: &Cluster) {
        while !self.unheard.borrow().is_empty() {
            sleep(SLOW_POLL).await;
            self.ask_unheard(cluster, is_ready).await;
        }
        std::future::pending().await
    }

    async fn ask_unheard(&self, cluster: &Cluster, is_asked: fn(&Value) -> bool) {
        let Some((volumes, nodes)) = kinds(cluster) else {
            return;
        };
        let names = self.unheard.borrow().clone();
        let mut unheard = Vec::from_iter(
            names
                .iter()
                .filter_map(|name| cluster.cache().get(&nodes, "", name)?.value().ok()),
        );
        let mut remaining =
            BTreeSet::from_iter(unheard.iter().map(|node| meta::name(node).to_owned()));
        unheard.retain(is_asked);
        let (copies, mut is_noted) = (ask(cluster, &unheard).await, true);
        for volume in self
            .volumes
            .iter()
            .filter(|volume| comparison::is_suspect(volume, &copies))
        {
            let begin = |_: &Value, present: &Volume| {
                let survey = Survey {
                    heard: BTreeSet::new(),
                    is_complete: false,
                    ..present.survey.clone().unwrap_or_default()
                };
                json!({SURVEY: json!(survey).to_string()})
            };
            is_noted &= annotate(cluster, &volumes, volume, begin).await;
        }
        remaining.retain(|name| !(is_noted && copies.contains_key(name)));
        self.unheard.replace(remaining);
    }
}

/// Runs until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    let Some((volumes, nodes)) = kinds(cluster) else {
        return std::future::pending().await;
    };
    let (mut node_changes, mut volume_changes) = (
        cluster.cache().changes(&nodes),
        cluster.cache().changes(&volumes),
    );
    let (mut watched, mut silent_since) = (Watched::default(), BTreeMap::new());
    loop {
        let mut due = watched.update(cluster, &volumes);
        let machines = if due.is_empty() {
            Vec::new()
        } else {
            all(cluster, &nodes)
        };
        let ready = BTreeSet::from_iter(
            machines
                .iter()
                .filter(|it| is_ready(it))
                .map(|it| meta::name(it).to_owned()),
        );
        due.retain(|object| {
            // The volume of a deleted claim is compared once, and again if it is undeleted.
            let (volume, is_released) = (
                Volume::of_value(object),
                object.sub("status").text("phase") == "Released",
            );
            if is_released {
                volume.awaits_nodes()
            } else {
                comparison::is_due(&volume, &ready)
            }
        });
        if due.is_empty() {
            drop(machines);
            silent_since.clear();
            tokio::select! {
                _ = node_changes.changed(), if !watched.names.is_empty() => {}
                _ = volume_changes.changed() => {}
            }
            sleep(POLL).await;
            continue;
        }
        let known = cluster
            .cache()
            .snapshot(&volumes)
            .iter()
            .map(|entry| entry.name().to_owned())
            .collect();
        // All nodes are asked, since a backup may show one as down that is up.
        let copies = ask(cluster, &machines).await;
        let mut responses = Responses {
            copies,
            known,
            ..Responses::default()
        };
        note_silent(&mut responses, &ready, &mut silent_since);
        let mut is_urgent = false;
        for object in &due {
            let volume = Volume::of_value(object);
            is_urgent |= volume.awaits_nodes() && ready.contains(&volume.node);
            let survey = comparison::survey(&volume, owner_of(object).as_ref(), &responses);
            if let Some(newer) = survey.as_ref().and_then(|survey| survey.newer.as_ref()) {
                keep_copy(cluster, &machines, newer, &responses).await;
            }
            if survey != volume.survey {
                annotate(cluster, &volumes, &volume, |object, volume| {
                    findings(object, volume, &responses)
                })
                .await;
            }
        }
        sleep(POLL).await;
        if !is_urgent {
            let _ = timeout(SLOW_POLL, volume_changes.changed()).await;
        }
    }
}

/// Knows the volumes that are or have been in doubt, so that the others are parsed only when they
/// change.
#[derive(Default)]
struct Watched {
    names: BTreeSet<String>,
    revision: i64,
}

impl Watched {
    /// Returns those volumes as they are now.
    fn update(&mut self, cluster: &Cluster, kind: &Kind) -> Vec<Value> {
        let snapshot = cluster.cache().snapshot(kind);
        let candidates = snapshot
            .iter()
            .filter(|it| it.revision() > self.revision || self.names.contains(it.name()));
        let is_watched = |volume: Volume| volume.survey.is_some() || volume.has_lost_writes();
        let objects = candidates.filter_map(|entry| entry.value().ok());
        let objects = Vec::from_iter(objects.filter(|object| is_watched(Volume::of_value(object))));
        self.names = objects
            .iter()
            .map(|object| meta::name(object).to_owned())
            .collect();
        self.revision = snapshot
            .iter()
            .map(|entry| entry.revision())
            .max()
            .unwrap_or(0);
        objects
    }
}

fn owner_of(volume: &Value) -> Option<Owner> {
    let claim = Owner::deserialize(volume.at(&["spec", "claimRef"])).ok()?;
    let created = keelson_objects::time::parse(volume.sub("metadata").text("creationTimestamp"))?;
    Some(Owner {
        since: Some(created.as_second()),
        ..claim
    })
}

pub(super) fn is_ready(node: &Value) -> bool {
    node.sub("status")
        .items("conditions")
        .iter()
        .any(|it| it.text("type") == "Ready" && it.text("status") == "True")
}

/// Returns the copies of the nodes that respond.
pub(super) async fn ask(cluster: &Cluster, nodes: &[Value]) -> BTreeMap<String, Vec<Held>> {
    let asked = stream::iter(nodes).map(async |node| {
        let health = get_from_agent(cluster, meta::name(node), agent_address(node)?, "/healthz");
        timeout(REACH_TIMEOUT, health).await.ok()?.map(drop).ok()?;
        let copies = timeout(
            NODE_TIMEOUT,
            read_from_agent::<Vec<Held>>(cluster, node, AGENT_PATH, MAX_RESPONSE_BYTES),
        );
        Some((meta::name(node).to_owned(), copies.await.ok()?.ok()?))
    });
    asked
        .buffer_unordered(CONCURRENT_NODES)
        .filter_map(std::future::ready)
        .collect()
        .await
}

/// Sorts the nodes that are Ready and have not responded by how long they have been silent.
fn note_silent(
    responses: &mut Responses,
    ready: &BTreeSet<String>,
    silent_since: &mut BTreeMap<String, Instant>,
) {
    let before = std::mem::take(silent_since);
    for node in ready
        .iter()
        .filter(|node| !responses.copies.contains_key(*node))
    {
        let since = before.get(node).copied().unwrap_or_else(Instant::now);
        silent_since.insert(node.clone(), since);
        let group = if since.elapsed() < MAX_WAIT {
            &mut responses.awaited
        } else {
            &mut responses.given_up
        };
        group.insert(node.clone());
    }
}

/// Has a node keep a newer copy that it would free after a day.
async fn keep_copy(cluster: &Cluster, nodes: &[Value], newer: &Newer, responses: &Responses) {
    let mut copies = responses.copies.get(&newer.node).into_iter().flatten();
    let id = newer
        .id
        .as_ref()
        .filter(|_| copies.any(|held| held.id == newer.id && held.is_released));
    if let Some((id, node)) = id.zip(nodes.iter().find(|node| meta::name(node) == newer.node)) {
        withdraw_release(cluster, node, id).await;
    }
}

/// Has a node keep the retired copy with this ID until a person erases it. Returns false if that
/// fails.
pub(super) async fn withdraw_release(cluster: &Cluster, node: &Value, id: &str) -> bool {
    let path = format!("{KEEP_PATH}{id}");
    let is_kept = matches!(
        timeout(NODE_TIMEOUT, post_to_agent(cluster, node, &path)).await,
        Ok(Ok(()))
    );
    if !is_kept {
        tracing::warn!(
            node = meta::name(node),
            id,
            "cannot have a node keep a copy of a volume, trying again"
        );
    }
    is_kept
}

/// Returns the annotations that note the responses. A volume that its node has converted since the
/// backup is converted again, which only changes its objects. So does a growth.
fn findings(object: &Value, volume: &Volume, responses: &Responses) -> Value {
    let mut annotations = json!({});
    if let Some(survey) = comparison::survey(volume, owner_of(object).as_ref(), responses) {
        annotations[SURVEY] = json!(survey).to_string().into();
        if let Some(arrival) = comparison::forgotten_arrival(volume, &survey, responses) {
            annotations[ARRIVAL] = json!(arrival).to_string().into();
        }
    }
    if let Some(shape) =
        comparison::converted(volume, responses).filter(|_| !sized::is_image(object))
    {
        let action = Action::Convert {
            class: sized::CLASS.to_owned(),
            capacity: shape.capacity,
        };
        let id = format!(
            "restored-{}",
            object.sub("metadata").text("resourceVersion")
        );
        annotations[OPERATION] = json!(Operation { id, action }).to_string().into();
    }
    let capacity = object
        .at(&["spec", "capacity"])
        .text("storage")
        .parse::<Quantity>()
        .ok()
        .filter(|_| sized::is_image(object));
    if let Some(report) = capacity.and_then(|it| {
        comparison::forgotten_growth(volume, it.value().max(0).unsigned_abs(), responses)
    }) {
        annotations[REPORT] = json!(report).to_string().into();
    }
    annotations
}

/// Sets annotations, unless the volume has been switched or restored since before the nodes were
/// asked. Returns false if the write fails.
async fn annotate(
    cluster: &Cluster,
    kind: &Arc<Kind>,
    asked: &Volume,
    decide: impl Fn(&Value, &Volume) -> Value + Sync,
) -> bool {
    let change = |object: &mut Value| {
        let volume = Volume::of_value(object);
        if (&volume.uid, volume.generation(), volume.is_restoring)
            == (&asked.uid, asked.generation(), asked.is_restoring)
        {
            let patch = json!({"metadata": {"annotations": decide(object, &volume)}});
            merge_patch(object, &patch);
        }
        Ok::<_, StatusError>(())
    };
    let request = Request::own(Verb::Update, kind, "", &asked.name);
    let written = cluster
        .modify(&request, kind, "", &asked.name, change)
        .await;
    written
        .inspect_err(|error| tracing::warn!(volume = asked.name, %error, "cannot note the survey of a volume"))
        .is_ok()
}
