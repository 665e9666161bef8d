//! `keelson volume failover`. It marks the group's leader, and the controller checks everything
//! again.

use clap::Args;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use keelson_client::local_volumes::{annotate, health, state_of};
use keelson_client::{Client, DeleteOptions, ObjectKey, Patch};
use keelson_machine::api;
use keelson_machine::requests::{POLL, TIMEOUT, is_open, retried, unless_gone};
use keelson_objects::fencing::CONDITION;
use keelson_terminal::{Error, Result, in_time, output, prompt, say};
use keelson_volumes::failover::{Health, Obstacle, Situation};
use keelson_volumes::standby::{DAMAGED, FAILOVER, Failover, REQUEST, SET_ASIDE};
use keelson_volumes::{Summary, Volume, failover};
use serde_json::json;
use tokio::time::Instant;

use super::claims::{Bound, ClaimName, unfinished_pods};
use super::moves::{bound_claim, claims_of};

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    claim: ClaimName,
    /// State that the old machine is switched off, so that its pods are deleted without its
    /// confirmation
    #[arg(long)]
    machine_is_off: bool,
    /// Fail over although the standby's copy is from before the volume's last rollback
    #[arg(long)]
    undo_rollback: bool,
    /// Fail over even if the standby's copy is damaged
    #[arg(long)]
    accept_damage: bool,
    /// Do not ask before the latest writes are given up; without a terminal this is required
    #[arg(long, short)]
    yes: bool,
}

async fn read_volume(client: &Client, name: &str) -> Result<PersistentVolume> {
    retried("read a volume", async || client.all().get(name).await).await
}

async fn find_node(client: &Client, name: &str) -> Result<Option<Node>> {
    retried("read a node", async || client.all().find(name).await).await
}

/// Returns true if the pod has fast failover. The cluster fences such a pod on a silent node when
/// its volume is marked.
fn has_fast_failover(pod: &Pod) -> bool {
    pod.status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|it| it.type_ == CONDITION && it.status == "True")
}

pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let key = options.claim.key();
    let volume = state_of(&Bound::read(client, &key).await?.volume);
    let no_standby = || {
        Error::new(format!("{key} has no standby")).hint(format!(
            "a claim of the class sized gets one by {REQUEST}=true"
        ))
    };
    let (from, to) = (&volume.node, volume.standby().ok_or_else(no_standby)?);
    let mut members = Vec::new();
    for name in volume.members() {
        members.push(read_volume(client, name).await?);
    }
    let group = Vec::from_iter(members.iter().map(state_of));
    let node = find_node(client, from).await?;
    // A Node stays Ready for a while after its machine has stopped.
    let has_just_stopped = options.machine_is_off
        && health(node.as_ref()) == Health::Healthy
        && !is_open(node.as_ref().and_then(api::agent_address)).await;
    let primary = if has_just_stopped {
        Health::Silent
    } else {
        health(node.as_ref())
    };
    check_nodes(client, &key, &volume, &group, primary).await?;
    if !options.undo_rollback
        && group
            .iter()
            .any(|member| member.report.as_ref().is_some_and(|it| it.lacks_rollback))
    {
        return Err(Error::new(format!(
            "nothing was changed, because the copy on {to} is from before the last rollback"
        ))
        .hint(format!(
            "bring {from} back, or go on with the data that the rollback has discarded: add --undo-rollback"
        )));
    }
    let is_primary_up = primary == Health::Healthy;
    let claims = Vec::from_iter(members.iter().filter_map(bound_claim));
    let old_pods = async || {
        let mut pods = unfinished_pods(client, &key.namespace).await?;
        pods.retain(|pod| {
            pod.spec
                .as_ref()
                .is_some_and(|spec| spec.node_name.as_ref() == Some(from))
        });
        pods.retain(|pod| claims_of(pod).iter().any(|claim| claims.contains(claim)));
        Result::Ok(pods)
    };
    let may_delete = is_primary_up || options.machine_is_off;
    let will_end = |pod: &Pod| may_delete || (primary == Health::Silent && has_fast_failover(pod));
    if let Some(pod) = old_pods().await?.iter().find(|pod| !will_end(pod)) {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        return Err(Error::new(format!(
            "nothing was changed, because pod {name} may still run on {from}"
        ))
        .hint("switch that machine off, and add --machine-is-off"));
    }
    let lag =
        Summary::of(&json!(members[0]), |_| None, Timestamp::now().as_second()).map(|it| it.state);
    say!("The copy on {to} is {}.", lag.unwrap_or_default());
    if let Some(why) = &group[0].unplaced {
        output::warn(format_args!(
            "Warning: its pods may not start on {to}: {why}."
        ));
    }
    prompt::require_consent(options.yes, "What it lacks will be lost. Fail over?")?;
    if has_just_stopped {
        mark_silent(client, from).await?;
    }
    let generation = mark(client, &group, options.accept_damage).await?;
    // A node that is up stops its pods itself. The mark keeps their successors from it.
    for pod in old_pods().await?.into_iter().filter(|_| may_delete) {
        let (name, uid) = (pod.metadata.name.unwrap_or_default(), pod.metadata.uid);
        let how = DeleteOptions {
            grace_period_seconds: (!is_primary_up).then_some(0),
            uid,
            ..DeleteOptions::default()
        };
        let pods = client.namespaced::<Pod>(&key.namespace);
        unless_gone(pods.delete(&name, &how))
            .await
            .map_err(|error| Error::tried("delete a pod", error))?;
        say!("pod {name}: deleted");
    }
    follow(client, &group[0].name, generation).await?;
    claims
        .iter()
        .for_each(|claim| say!("volume {claim}: failed over to {to}"));
    say!(
        "The data of {from} is set aside when it returns: kubectl get volumesnapshots -n {} -l {SET_ASIDE}",
        key.namespace
    );
    Ok(())
}

/// Sets the Node's condition Ready to Unknown, as the node controller would soon. An agent that
/// still runs sets it back.
async fn mark_silent(client: &Client, node: &str) -> Result<()> {
    let ready = json!({
        "type": "Ready",
        "status": "Unknown",
        "reason": "NodeStatusUnknown",
        "message": "An administrator has stated that the machine is off.",
        "lastTransitionTime": format!("{:.0}", Timestamp::now()),
    });
    let patch = Patch::Strategic(json!({"status": {"conditions": [ready]}}));
    retried("change the node", async || {
        client.all::<Node>().patch_status(node, &patch).await
    })
    .await
    .map(drop)
}

/// Fails if the controller would give the failover up.
async fn check_nodes(
    client: &Client,
    key: &ObjectKey,
    volume: &Volume,
    group: &[Volume],
    primary: Health,
) -> Result<()> {
    let (from, to) = (&volume.node, volume.standby().unwrap_or_default());
    let standby = health(find_node(client, to).await?.as_ref());
    let unchanged = |why: String| Error::new(format!("nothing was changed, because {why}"));
    match (Situation { group: group.to_vec(), primary, standby, ..Situation::default() }).check(None) {
        Ok(()) => Ok(()),
        Err(Obstacle::PrimaryHealthy) => Err(unchanged(format!("{from} is healthy and a failover loses data")).hint(
            format!("a lost node is NotReady within a minute. To lose nothing: keelson volume move {key} --to {to}"),
        )),
        Err(Obstacle::NoCopy) => Err(unchanged(format!("{to} has no whole copy")).hint(format!(
            "bring {from} back, recover a former standby if `keelson volumes` lists one, or restore a backup"
        ))),
        Err(other) => Err(unchanged(other.to_string())),
    }
}

/// Begins a failover unless one is under way, and returns its generation.
async fn mark(client: &Client, group: &[Volume], accepts_damage: bool) -> Result<u64> {
    let object = read_volume(client, &group[0].name).await?;
    let leader = state_of(&object);
    if leader.settled_generation() != group[0].settled_generation() || leader.pair != group[0].pair
    {
        return Err(Error::new("the volume has changed meanwhile")
            .hint("check `keelson volumes`, and try again"));
    }
    if let Some(under_way) = leader.failover {
        return Ok(under_way.generation);
    }
    let now = Timestamp::now().as_microsecond().unsigned_abs();
    let failover = Failover {
        accepts_damage,
        ..failover::mark(group, None, now)
    };
    in_time(
        "mark the volume",
        TIMEOUT,
        annotate(client, &object, json!({FAILOVER: failover})),
    )
    .await?;
    Ok(failover.generation)
}

async fn follow(client: &Client, leader: &str, generation: u64) -> Result<()> {
    let deadline = Instant::now() + 2 * TIMEOUT;
    while Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
        let leader = state_of(&read_volume(client, leader).await?);
        if leader.generation() >= generation {
            return Ok(());
        }
        if let Some(abandoned) = leader
            .abandoned
            .filter(|abandoned| abandoned.generation >= generation)
        {
            let error = Error::new(format!(
                "the volume stays on {}: {}",
                leader.node, abandoned.why
            ));
            let hint = format!(
                "bring {} back, which repairs the copy, or restore a backup. To go on with damaged data, add --accept-damage",
                leader.node
            );
            return Err(if abandoned.why == DAMAGED {
                error.hint(hint)
            } else {
                error
            });
        }
    }
    Err(
        Error::new("the failover still waits for the old pods, the standby or the controllers")
            .hint("it goes on without this command; check `keelson status`"),
    )
}
