//! `keelson volume failover`. It marks the group's leader, and the controller checks everything again.

use clap::Args;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use keelson_cli::{Error, Result, in_time, say};
use keelson_client::local_volumes::annotate;
use keelson_client::{Client, DeleteOptions, ObjectKey};
use keelson_objects::fencing::Fence;
use keelson_objects::storage::damage::VOLUMES_LOST;
use keelson_standby::{FAILOVER, Freshness, REQUEST, SET_ASIDE, Summary, Volume, controller};
use serde_json::json;
use tokio::time::Instant;

use super::claims::{Bound, ClaimName, unfinished_pods};
use super::moves::{bound_claim, claims_of};
use super::requests::{POLL, TIMEOUT, retried};
use crate::host::prompt;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    claim: ClaimName,
    /// State that the old machine is switched off, so that its pods are deleted without its confirmation
    #[arg(long)]
    machine_is_off: bool,
    /// Do not ask before the latest writes are given up; without a terminal it never does
    #[arg(long, short)]
    yes: bool,
}

fn state(volume: &PersistentVolume) -> Volume {
    Volume::of_value(&json!(volume))
}

async fn read_volume(client: &Client, name: &str) -> Result<PersistentVolume> {
    retried("read a volume", async || client.all().get(name).await).await
}

async fn find_node(client: &Client, name: &str) -> Result<Option<Node>> {
    retried("read a node", async || client.all().find(name).await).await
}

/// Returns the message of the node's condition if that is true.
fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a str> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|it| it.type_ == kind && it.status == "True").map(|it| it.message.as_deref().unwrap_or_default())
}

fn is_up(node: &Node) -> bool {
    condition(node, "Ready").is_some() && !Fence::of(&node.metadata.annotations).is_some_and(|fence| fence.stopped)
}

pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let key = options.claim.key();
    let volume = state(&Bound::read(client, &key).await?.volume);
    let no_standby = || {
        Error::new(format!("{key} has no standby"))
            .hint(format!("a claim of the class sized gets one by {REQUEST}=true"))
    };
    let (from, to) = (&volume.node, volume.standby().ok_or_else(no_standby)?);
    let mut members = Vec::new();
    for name in volume.members() {
        members.push(read_volume(client, name).await?);
    }
    let group = Vec::from_iter(members.iter().map(state));
    let is_primary_up = check_nodes(client, &key, &volume, &group).await?;
    let claims = Vec::from_iter(members.iter().filter_map(bound_claim));
    let old_pods = async || {
        let mut pods = unfinished_pods(client, &key.namespace).await?;
        pods.retain(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_ref() == Some(from)));
        pods.retain(|pod| claims_of(pod).iter().any(|claim| claims.contains(claim)));
        Result::Ok(Vec::from_iter(
            pods.into_iter().map(|pod| (pod.metadata.name.unwrap_or_default(), pod.metadata.uid)),
        ))
    };
    let may_delete = is_primary_up || options.machine_is_off;
    if let Some((name, _)) = old_pods().await?.first().filter(|_| !may_delete) {
        return Err(Error::new(format!("nothing was changed, because pod {name} may still run on {from}"))
            .hint("switch that machine off, and add --machine-is-off"));
    }
    let lag = Summary::of(&json!(members[0]), |_| None, Timestamp::now().as_second()).map(|it| it.state);
    say!("The copy on {to} is {}.", lag.unwrap_or_default());
    if !options.yes && prompt::is_interactive() && !prompt::confirm("What it lacks will be lost. Fail over?")? {
        return Err(Error::new("nothing was changed"));
    }
    let generation = mark(client, &group).await?;
    // A node that is up stops its pods itself. The mark keeps their successors from it.
    for (name, uid) in old_pods().await?.into_iter().filter(|_| may_delete) {
        let how =
            DeleteOptions { grace_period_seconds: (!is_primary_up).then_some(0), uid, ..DeleteOptions::default() };
        match client.namespaced::<Pod>(&key.namespace).delete(&name, &how).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => {
                return Err(Error::tried("delete a pod", error));
            }
            _ => say!("pod {name}: deleted"),
        }
    }
    follow(client, &group[0].name, generation).await?;
    claims.iter().for_each(|claim| say!("volume {claim}: failed over to {to}"));
    say!(
        "The data of {from} is set aside when it returns: kubectl get volumesnapshots -n {} -l {SET_ASIDE}",
        key.namespace
    );
    Ok(())
}

/// Fails if the primary is healthy, or the standby is not. Returns true if the primary's agent runs all the same.
async fn check_nodes(client: &Client, key: &ObjectKey, volume: &Volume, group: &[Volume]) -> Result<bool> {
    let (from, to) = (&volume.node, volume.standby().unwrap_or_default());
    let primary = find_node(client, from).await?.filter(is_up);
    let lost = primary.as_ref().and_then(|node| condition(node, VOLUMES_LOST)).unwrap_or_default();
    let is_outdated = group.iter().all(|member| member.freshness() == Freshness::Ahead);
    if primary.is_some() && !is_outdated && !group.iter().any(|member| lost.contains(&member.name)) {
        return Err(Error::new(format!("nothing was changed, because {from} is healthy and a failover loses data"))
            .hint(format!(
                "a lost node is NotReady within a minute. To lose nothing: keelson volume move {key} --to {to}"
            )));
    }
    if find_node(client, to).await?.filter(is_up).is_none() {
        return Err(Error::new(format!("nothing was changed, because the standby {to} is down")));
    }
    if group.iter().any(|member| member.freshness() == Freshness::Missing) {
        return Err(Error::new(format!("nothing was changed, because {to} has no whole copy"))
            .hint(format!("bring {from} back, or restore a backup")));
    }
    Ok(primary.is_some())
}

/// Begins a failover unless one is under way, and returns its generation.
async fn mark(client: &Client, group: &[Volume]) -> Result<u64> {
    let object = read_volume(client, &group[0].name).await?;
    let leader = state(&object);
    if leader.settled_generation() != group[0].settled_generation() || leader.pair != group[0].pair {
        return Err(Error::new("the volume has changed meanwhile").hint("check `keelson volumes`, and try again"));
    }
    if let Some(under_way) = leader.failover {
        return Ok(under_way.generation);
    }
    let failover = controller::mark(group, None, Timestamp::now().as_microsecond().unsigned_abs());
    in_time("mark the volume", TIMEOUT, annotate(client, &object, json!({FAILOVER: failover}))).await?;
    Ok(failover.generation)
}

async fn follow(client: &Client, leader: &str, generation: u64) -> Result<()> {
    let deadline = Instant::now() + 2 * TIMEOUT;
    while Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
        let leader = state(&read_volume(client, leader).await?);
        if leader.generation() >= generation {
            return Ok(());
        }
        if let Some(abandoned) = leader.abandoned.filter(|abandoned| abandoned.generation >= generation) {
            return Err(Error::new(format!("the volume stays on {}: {}", leader.node, abandoned.why)));
        }
    }
    Err(Error::new("the failover still waits for the old pods, the standby or the controllers")
        .hint("it goes on without this command; check `keelson status`"))
}
