//! `keelson node remove`: a machine leaves the cluster, whether it still runs or is lost.
//!
//! All that speaks against it is said before anything changes. The Node goes last, so a removal
//! that was cut short can be typed again.

mod drain;
mod quorum;
pub mod reboot;
mod witness;

use std::net::SocketAddr;
use std::time::Duration;

use clap::{Args, Subcommand};
use drain::{AcceptedLosses, Volumes};
use k8s_openapi::api::core::v1::Node;
use keelson_backup::schedule::record::View;
use keelson_backup::{schedule, trial};
use keelson_client::nodes::is_ready;
use keelson_client::{Client, DeleteOptions, Patch};
use keelson_formats::terminal::quoted;
use keelson_machine::cluster::{Cluster, Layout, REMOVED};
use keelson_machine::requests::{is_open, volumes_on};
use keelson_machine::store::{Access, Report, is_witness};
use keelson_machine::{api, cluster, host};
use keelson_membership::witness::registry;
use keelson_terminal::{Error, Progress, Result, in_time, retry, say};
use keelson_volumes::retired::Kind;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::volume::{retired, snapshot, standbys};
use crate::{certs, store};

const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Subcommand)]
pub enum Action {
    /// Cordon a node, move its local volumes and evict its pods. A Deployment's pod goes only when
    /// its replacement is Ready. Type it on a server
    Drain(drain::Options),
    /// Drain, reboot and uncordon machines, one at a time. Volumes stay where they are, unless they
    /// have a standby. Type it on a server
    Reboot(reboot::Options),
    /// Drain a node, stop its machine, revoke its certificates, and delete its member of the store
    /// and its Node. Type it on a server that stays
    Remove(Removal),
}

#[derive(Args)]
pub struct Removal {
    /// As `kubectl get nodes` shows it, or the name of a witness
    name: String,
    /// Give up pods that no controller would make anew, and volumes, snapshots and last copies on
    /// the node; ignore disruption budgets
    #[arg(long)]
    force: bool,
    /// Also evict pods that have an emptyDir, whose data is lost. --force includes this
    #[arg(long)]
    delete_emptydir_data: bool,
    /// Move the node's local volumes to other nodes first
    #[arg(long, conflicts_with = "force")]
    move_volumes: bool,
    /// How long pods may take to leave
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u32,
}

/// Returns this machine's cluster, if it can be changed from here.
pub fn demand_server(layout: &Layout) -> Result<Cluster> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    cluster.require_server("type the command on a server")?;
    trial::refuse(&cluster).map(|()| cluster)
}

pub async fn act(layout: &Layout, action: Action) -> Result<()> {
    let cluster = demand_server(layout)?;
    match action {
        Action::Drain(options) => drain::command(&api::client(layout)?, &options).await,
        Action::Reboot(options) => reboot::command(layout, &cluster, &options).await,
        Action::Remove(removal) => remove(layout, &cluster, removal).await,
    }
}

async fn remove(layout: &Layout, cluster: &Cluster, removal: Removal) -> Result<()> {
    let name = &removal.name;
    let access = Access::own(layout)?;
    let (leaving, staying): (Vec<_>, Vec<_>) = access
        .reports()
        .await
        .into_iter()
        .partition(|report| is_of(report, name));
    quorum::check(name, &leaving, &staying)?;
    if cluster.node_names().contains(name) {
        return Err(Error::new(format!("{name} is on this machine"))
            .hint("type the command on a server that stays"));
    }
    let client = api::client(layout)?;
    let node = in_time("read the node", TIMEOUT, client.all::<Node>().find(name)).await?;
    if node.is_none()
        && leaving
            .iter()
            .all(|report| is_witness(&report.member) || report.url().is_empty())
        && let Some(witness) = registry::named(layout, name).await?
    {
        return witness::remove(layout, &access, &witness).await;
    }
    if node.is_none() && leaving.is_empty() {
        return Err(Error::new(format!("the cluster has no node {name}")).hint(format!(
            "`keelson status` shows those that it has; to shut out a deleted one: keelson certs revoke --force --node {}",
            quoted(name)
        )));
    }
    // Snapshots do not move, so they are named before any volume does.
    let snapshots = snapshot::on_node(&client, name).await?.join(", ");
    if !snapshots.is_empty() && removal.move_volumes {
        return Err(Error::new(format!("nothing was changed, because these would be lost with {name}: {snapshots}"))
.hint("delete them, or move the volumes with `keelson node drain` and then give the snapshots up with --force"));
    }
    let accepted = AcceptedLosses {
        force: removal.force,
        delete_emptydir_data: removal.force || removal.delete_emptydir_data,
    };
    if removal.move_volumes && node.is_some() {
        drain::evacuate(&client, name, accepted, removal.timeout).await?;
    }
    drain::refuse_losses(&client, name, removal.force).await?;
    drain::refuse_evictions(&client, name, accepted).await?;
    if !removal.force {
        refuse_kept_copies(layout, &client, node.clone()).await?;
    }
    let voters = staying
        .iter()
        .filter(|report| !report.member.is_learner)
        .count();
    let has_witness = staying.iter().any(|report| is_witness(&report.member));
    if let Some(advice) = store::advice(voters, has_witness).filter(|_| !leaving.is_empty()) {
        say!("Without {name}: {advice}");
    }
    let agent = node
        .as_ref()
        .filter(|node| is_ready(node))
        .and_then(api::agent_address);
    let runs = is_open(agent).await;
    if !runs {
        say!("{name} does not respond, so its pods are deleted without waiting for their end.");
    }

    let mut progress = Progress::new(if leaving.is_empty() { 2 } else { 3 });
    let drained = async {
        change(&client, name, json!({ "spec": { "unschedulable": true } })).await?;
        let means = if removal.force {
            drain::Means::Delete
        } else {
            drain::Means::Evict
        };
        if runs {
            drain::drain(&client, name, means, Volumes::Stay, removal.timeout, |_| {}).await
        } else {
            Ok(())
        }
    };
    progress.step("Draining the node", drained).await?;
    if !removal.force && !volumes_on(&client, name).await?.is_empty() {
        return Err(Error::new(format!("a volume has come to {name} meanwhile"))
            .hint("type the command again, with --move-volumes"));
    }
    if !leaving.is_empty() {
        progress
            .step(
                "Removing its member of the store",
                remove_members(&access, name, |report| is_of(report, name)),
            )
            .await?;
    }
    progress
        .step(
            "Deleting the node",
            delete(layout, &client, name, agent.filter(|_| runs)),
        )
        .await?;
    say!(
        "\n{name} has left the cluster. If the machine still exists, it can join again, or type there: sudo keelson down --purge"
    );
    if !leaving.is_empty() {
        for note in schedule::notes_on_removal(&View::peek(layout).await, name) {
            say!("{note}");
        }
        say!(
            "As a server it had the key of the cluster's CA. If it is not trusted, change the CA: keelson certs ca add"
        );
    }
    Ok(())
}

/// Fails if the node has retired copies that nobody has given up, or that may be the last ones of a
/// volume.
async fn refuse_kept_copies(layout: &Layout, client: &Client, node: Option<Node>) -> Result<()> {
    let Some(node) = node else { return Ok(()) };
    let mut kept = Vec::new();
    for found in retired::on_node(layout, node).await {
        if !found.copy.gives_way() {
            kept.push(found.describe());
        } else if matches!(found.copy.kind, Kind::Moved | Kind::Standby)
            && standbys::is_stranded(client, &found.copy.volume).await?
        {
            kept.push(format!("{}, which may be its last copy", found.describe()));
        }
    }
    if kept.is_empty() {
        return Ok(());
    }
    Err(Error::new("the node stays, because these retired copies would be lost with it")
        .listing(kept)
        .hint("use `keelson volume recover` or `keelson volume erase` on each, or give them up with --force"))
}

/// A machine that joined has a member of its own name. The first machine is `node-1`, with
/// `member-1` and so on.
fn is_of(report: &Report, node: &str) -> bool {
    report.member.name == node
        || (node == "node-1" && cluster::is_founders_name(&report.member.name))
}

fn unless_node_is_gone(what: &str, outcome: Result<(), keelson_client::Error>) -> Result<()> {
    match outcome {
        Err(error) if !error.is_not_found() => {
            Err(Error::tried(what, error).hint("type the command again"))
        }
        _ => Ok(()),
    }
}

async fn change(client: &Client, name: &str, patch: Value) -> Result<()> {
    unless_node_is_gone(
        "change the node",
        client
            .all::<Node>()
            .patch(name, &Patch::Merge(patch))
            .await
            .map(drop),
    )
}

async fn remove_members(
    access: &Access,
    name: &str,
    leaves: impl Fn(&Report) -> bool,
) -> Result<()> {
    // Anew: a drain takes minutes.
    let (mut leaving, staying): (Vec<_>, Vec<_>) =
        access.reports().await.into_iter().partition(leaves);
    quorum::check(name, &leaving, &staying)?;
    let heir = staying.iter().find(|report| {
        report.status.is_ok() && !report.member.is_learner && !is_witness(&report.member)
    });
    if let Some(heir) = heir.filter(|_| leaving.iter().any(Report::leads)) {
        // That spares the others an election, which they hold if it fails.
        let _ = store::move_leader(access, &heir.member.name).await;
    }
    leaving.sort_by_key(|report| report.status.is_ok());
    for report in leaving {
        let id = report.member.id;
        // During an election a change is refused, or its response is lost.
        let remove =
            async || match in_time("change the store", TIMEOUT, store::remove(access, id)).await {
                Err(_)
                    if access
                        .members_now()
                        .await
                        .is_ok_and(|all| all.iter().all(|member| member.id != id)) =>
                {
                    Ok(())
                }
                removed => removed,
            };
        retry(TIMEOUT, PAUSE, remove).await?;
    }
    Ok(())
}

/// The machine needs its certificate to learn that it must stop. Whether it stops or not, the
/// certificate is revoked before the Node is deleted, so that it cannot register again.
async fn delete(
    layout: &Layout,
    client: &Client,
    name: &str,
    agent: Option<SocketAddr>,
) -> Result<()> {
    change(
        client,
        name,
        json!({ "metadata": { "annotations": { REMOVED: "true" } } }),
    )
    .await?;
    let stopped = async {
        while is_open(agent).await {
            sleep(PAUSE).await;
        }
    };
    let stopped = timeout(2 * TIMEOUT, stopped).await;
    certs::revoke_node(layout, name).await?;
    stopped.map_err(|_| {
        Error::new(format!("{name} is shut out, but does not stop"))
            .hint("type `keelson down --purge` there, and this command again")
    })?;
    drain::delete_all(client, name).await?;
    unless_node_is_gone(
        "delete the node",
        client
            .all::<Node>()
            .delete(name, &DeleteOptions::default())
            .await,
    )
}
