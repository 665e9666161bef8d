//! What is measured, group by group.

mod access;
pub mod api;
mod custom;
mod fleet;
pub mod gateway;
pub mod history;
mod idle;
mod network;
mod pods;
mod scale;
mod schedule;
mod servers;
pub mod sharing;
mod start;
mod upgrade;
mod upstream;
mod wireguard;
pub mod workloads;
pub mod writes;

use keelson_harness::{Cluster, Registry, Result, busybox};
use nix::sys::signal::Signal;

use crate::connection::Server;
use crate::memory::megabytes;
use crate::table::Table;

const CONTROL_PLANE: [&str; 4] = ["raftstore", "apiserver", "controllers", "scheduler"];
const REGISTRY_PORT: u16 = 5000;

/// What rows with pods need beside the cluster: an image, in a registry on the cluster's bridge.
pub struct World {
    registry: Registry,
    image: String,
}

impl World {
    fn prepare(cluster: &Cluster) -> Result<Self> {
        let registry = Registry::start(
            &cluster.gateway()?,
            REGISTRY_PORT,
            &cluster.root().join("registry"),
        )?;
        let image = registry.push(&busybox()?, "busybox", "1")?;
        Ok(Self { registry, image })
    }
}

/// Measures the groups that are named, or all but the network, in the order in which they disturb
/// each other least.
pub async fn measure(
    cluster: &Cluster,
    seconds: u64,
    nodes: usize,
    only: &[String],
) -> Result<Table> {
    let wanted = |group: &str| only.is_empty() || only.iter().any(|name| name == group);
    let mut table = Table::default();
    let server = Server::new(&cluster.configuration(), api_port(cluster)?)?;
    if wanted("start") {
        start::restart(cluster, &server, &mut table).await?;
    }
    if wanted("memory") {
        table.add(
            "memory of the control plane, idle",
            format!("{:.0} MB", megabytes(cluster, &CONTROL_PLANE)?),
        );
    }
    if only.iter().any(|name| name == "upgrade") {
        upgrade::measure(&mut table)?;
    }
    // While the cluster beside it has nothing to do.
    if only.iter().any(|name| name == "upstream") {
        upstream::measure(cluster, seconds, &mut table).await?;
    }
    // Before the rows whose pods are still being deleted for a minute after them.
    if wanted("watch") {
        api::watch(&server, cluster.root(), &mut table).await?;
    }
    if wanted("pods") {
        pods::measure(cluster, &server, &World::prepare(cluster)?, &mut table).await?;
    }
    if wanted("schedule") {
        schedule::measure(&server, &mut table).await?;
    }
    if wanted("api") {
        let created = api::create_and_get(&server, seconds, &mut table).await?;
        if wanted("memory") {
            let memory = megabytes(cluster, &CONTROL_PLANE)?;
            table.add(
                "memory of the control plane after the load",
                format!("{memory:.0} MB with {created} ConfigMaps"),
            );
        }
    }
    if wanted("list") {
        api::list(&server, &mut table).await?;
    }
    // Last, since its pods are on a node that does not exist, and are deleted within a minute.
    if wanted("writes") {
        writes::measure(&server, &mut table).await?;
    }
    if wanted("api") {
        api::clear(&server).await?;
    }
    // These leave much behind, so they run only if named.
    for group in only {
        match group.as_str() {
            "idle" => idle::measure(cluster, &mut table).await?,
            "access" => access::measure(&server, &mut table).await?,
            "rules" => custom::rules(&server, seconds, &mut table).await?,
            "objects" => custom::objects(cluster, &server, seconds, &mut table).await?,
            "definitions" => custom::definitions(cluster, &server, seconds, &mut table).await?,
            "placing" => scale::placing(cluster, &server, nodes, &mut table).await?,
            "full" => scale::at_rest(cluster, &server, nodes, &mut table).await?,
            "heartbeats" => scale::heartbeats(cluster, &server, nodes, &mut table).await?,
            "explain" => scale::explain(&server, nodes, &mut table).await?,
            "gateway" => gateway::measure(cluster, &server, nodes, seconds, &mut table).await?,
            "fleet" => fleet::measure(&mut table)?,
            "wireguard" => wireguard::measure(seconds, &mut table)?,
            "join" => servers::join(&mut table)?,
            "killed" => servers::failover(cluster, group, Signal::SIGKILL, seconds, &mut table)?,
            "frozen" => servers::failover(cluster, group, Signal::SIGSTOP, seconds, &mut table)?,
            _ => {}
        }
    }
    // It takes servers to compare with, which the others do without.
    if only.iter().any(|name| name == "network") {
        network::measure(
            cluster,
            &server,
            &World::prepare(cluster)?,
            seconds,
            &mut table,
        )
        .await?;
    }
    Ok(table)
}

pub fn api_port(cluster: &Cluster) -> Result<u16> {
    Ok(match u16::try_from(cluster.slot()?)? {
        0 => 6443,
        slot => 21_000 + slot * 100,
    })
}
