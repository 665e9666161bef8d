//! `keelson node reboot`: drains, reboots and returns one machine after another. Volumes without a
//! standby stay where they are.

use std::time::Duration;

use clap::Args;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Client;
use keelson_config::shared::OptOut;
use keelson_fleet::machines::{self, CallError, Machine, Role};
use keelson_fleet::protocol::{Report, Request};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{api, files};
use keelson_membership::fleet::Task;
use keelson_terminal::{Error, Progress, Result, in_time, retry, say};
use serde_json::json;

use super::drain::{self, AcceptedLosses, Means, Volumes};
use super::{TIMEOUT, change};
use crate::fleet::commands;

/// The annotation of a Node that this command has cordoned. One that somebody else has cordoned
/// stays so.
const CORDONED: &str = "keelson.dev/cordoned-for-reboot";
const RETURN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const POLL: Duration = Duration::from_secs(1);

#[derive(Args)]
#[group(id = "reboot")]
pub struct Options {
    /// The machines, as `keelson status --cluster` shows them
    #[arg(
        value_name = "NAME",
        required_unless_present = "all",
        conflicts_with = "all"
    )]
    names: Vec<String>,
    /// Reboot every machine. This one comes last
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    losses: AcceptedLosses,
    /// Evict without waiting for replacements, as kubectl drain does
    #[arg(long)]
    no_surge: bool,
    /// How long pods may take to leave
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    timeout: u32,
}

pub async fn command(layout: &Layout, cluster: &Cluster, options: &Options) -> Result<()> {
    let chosen = choose(layout, cluster, options).await?;
    for (index, machine) in chosen.iter().enumerate() {
        say!("[{}/{}] {}", index + 1, chosen.len(), machine.name);
        if let Err(error) = reboot(layout, cluster, machine, options).await {
            let rest = Vec::from_iter(chosen[index..].iter().map(|machine| machine.name.as_str()));
            say!("To go on later: keelson node reboot {}", rest.join(" "));
            return Err(error);
        }
    }
    Ok(())
}

async fn choose(layout: &Layout, cluster: &Cluster, options: &Options) -> Result<Vec<Machine>> {
    let mut wanted = if options.all {
        machines::all(layout, cluster).await?
    } else {
        Vec::new()
    };
    for name in &options.names {
        wanted.push(machines::named(layout, cluster, name).await?);
    }
    let (reports, mut chosen) = (machines::reports(layout, &wanted).await, Vec::new());
    for (machine, report) in wanted.into_iter().zip(reports) {
        let consent = report.and_then(|report| match report.declined.get(&OptOut::Reboots) {
            Some(reason) => Err(Error::new(format!("{} {reason}", machine.name))),
            None => Ok(()),
        });
        match consent {
            Ok(()) if !chosen.contains(&machine) => chosen.push(machine),
            Ok(()) => {}
            Err(error) if options.all => say!("Left out: {error}"),
            Err(error) => {
                return Err(error.hint("drain it with --keep-volumes, and reboot it by hand"));
            }
        }
    }
    chosen.sort_by_key(|machine| machine.name == cluster.machine_name());
    if chosen.is_empty() {
        Err(Error::new("no machine can be rebooted"))
    } else {
        Ok(chosen)
    }
}

async fn reboot(
    layout: &Layout,
    cluster: &Cluster,
    machine: &Machine,
    options: &Options,
) -> Result<()> {
    let (client, is_own) = (api::client(layout)?, machine.name == cluster.machine_name());
    let nodes = match machine.role {
        _ if is_own => cluster.node_names(),
        Role::Witness => Vec::new(),
        _ => vec![machine.name.clone()],
    };
    // The machine itself need not be healthy, since a reboot may be the remedy.
    let check_others = async || {
        commands::require_no_rollout(layout, cluster).await?;
        let mut others = machines::voters(layout, cluster).await?;
        others.retain(|other| other.name != machine.name);
        machines::require_healthy(layout, &others).await
    };
    check_others().await?;
    // The pods of the only machine have nowhere to go, and start again after the boot.
    if api::nodes(&client).await?.len() > nodes.len() {
        for node in &nodes {
            cordon(&client, node, options.losses).await?;
            let means = if options.no_surge {
                Means::Evict
            } else {
                Means::Surge
            };
            drain::drain(
                &client,
                node,
                means,
                Volumes::ToStandbys,
                options.timeout,
                |state| say!("  {state}"),
            )
            .await?;
        }
        check_others().await?;
    }
    let boot = machine.report(layout).await?.boot;
    if is_own {
        files::write(&Task::Uncordon.file(layout), boot.as_bytes(), 0o600)?;
        say!("This machine reboots now, and returns to service by itself.");
    }
    // A lost response means nothing, because the machine's next report shows whether it has booted.
    if let Err(CallError::Rejected(rejection)) =
        machine.try_call::<()>(layout, &Request::Reboot).await
    {
        return Err(Error::tried(format!("reboot {}", machine.name), rejection));
    }
    Progress::unnumbered()
        .step(
            "Rebooting",
            wait_for_return(layout, cluster, &machine.name, &boot),
        )
        .await?;
    retry(TIMEOUT, POLL, async || uncordon(&client, &nodes).await).await
}

async fn wait_for_return(
    layout: &Layout,
    cluster: &Cluster,
    name: &str,
    last_boot: &str,
) -> Result<()> {
    // The machine may come back with another address.
    let attempt = async || match machines::named(layout, cluster, name)
        .await?
        .report(layout)
        .await?
    {
        Report { boot, .. } if boot == last_boot => {
            Err(Error::new(format!("{name} has not gone down")))
        }
        Report {
            fault: Some(fault), ..
        } => Err(Error::new(format!("{name} is not healthy: {fault}"))),
        _ => Ok(()),
    };
    retry(RETURN_TIMEOUT, POLL, attempt).await
}

async fn read(client: &Client, name: &str) -> Result<Node> {
    in_time("read the node", TIMEOUT, client.all::<Node>().get(name)).await
}

async fn cordon(client: &Client, name: &str, accepted: AcceptedLosses) -> Result<()> {
    drain::refuse_evictions(client, name, accepted).await?;
    if read(client, name)
        .await?
        .spec
        .and_then(|spec| spec.unschedulable)
        == Some(true)
    {
        return Ok(());
    }
    let patch = json!({ "metadata": { "annotations": { CORDONED: "true" } }, "spec": { "unschedulable": true } });
    change(client, name, patch).await
}

async fn uncordon(client: &Client, nodes: &[String]) -> Result<()> {
    for name in nodes {
        if read(client, name)
            .await?
            .metadata
            .annotations
            .unwrap_or_default()
            .contains_key(CORDONED)
        {
            let patch = json!({ "metadata": { "annotations": { CORDONED: null } }, "spec": { "unschedulable": null } });
            change(client, name, patch).await?;
        }
    }
    Ok(())
}

/// Does the last step for the server on which the command was typed.
pub async fn uncordon_after_boot(layout: &Layout) -> Result<()> {
    let Some(_claim) = Task::Uncordon.claim(layout)? else {
        return Ok(());
    };
    let cluster = Cluster::demand(layout)?;
    wait_for_return(
        layout,
        &cluster,
        &cluster.machine_name(),
        &files::text(&Task::Uncordon.file(layout))?,
    )
    .await?;
    uncordon(&api::client(layout)?, &cluster.node_names()).await?;
    files::remove(&Task::Uncordon.file(layout))
}
