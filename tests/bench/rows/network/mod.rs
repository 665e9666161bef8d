//! Services, their names and the ways of packets, with few and with many Services.

mod changes;
mod connections;
mod crowd;
mod names;
mod pods;
mod watchers;

use std::path::PathBuf;

use bytes::Bytes;
use http::Method;
use keelson_e2e::scenarios::test_flags;
use keelson_harness::{Cluster, Network, Result, Shape};

use super::World;
use super::api::namespace;
use crate::connection::Server;
use crate::memory::megabytes;
use crate::table::Table;

const NAMESPACE: &str = "bench-network";
/// Services that are there beside those that are measured, each with five endpoints.
const FEW: usize = 10;
const MANY: usize = 10_000;

pub async fn measure(
    cluster: &Cluster,
    server: &Server,
    world: &World,
    seconds: u64,
    table: &mut Table,
) -> Result<()> {
    drop(namespace(server, NAMESPACE).await?);
    let node = PathBuf::from(cluster.network(1)?);
    let pair = pods::Pair::start(server, world).await?;
    let mut present = 0;
    for services in [FEW, MANY] {
        crowd::fill(server, present..services).await?;
        present = services;
        changes::measure(server, &node, services, table).await?;
        connections::measure(&pair, services, table)?;
    }
    let (agent, proxy) = (
        megabytes(cluster, &["nodeagent"])?,
        megabytes(cluster, &["nodeproxy"])?,
    );
    table.add(
        format!("node agent with {MANY} Services"),
        format!("{agent:.0} MB, its proxy {proxy:.0} MB"),
    );
    watchers::measure(cluster, server, table).await?;
    names::measure(cluster, &node, seconds, table)?;
    // Only now, since its proxy would have shared the CPUs with the first one's.
    cluster.up(
        Shape {
            nodes: 2,
            members: 1,
            network: Network::Namespaces,
        },
        &test_flags(),
    )?;
    let mut connection = server.connect().await?;
    let (far, _) = pods::start(server, &mut connection, world, "far", 2).await?;
    connections::throughput(&pair, &far, seconds, table)?;
    // That connection was idle for too long.
    server
        .connect()
        .await?
        .call(
            Method::DELETE,
            &format!("/api/v1/namespaces/{NAMESPACE}"),
            Bytes::new(),
        )
        .await?;
    Ok(())
}
