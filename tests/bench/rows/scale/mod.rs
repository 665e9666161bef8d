//! A large cluster, on nodes that the benchmark itself plays.

mod explain;
mod nodes;
mod shapes;
mod workloads;

use std::time::{Duration, Instant};

pub use explain::explain;
use keelson_harness::{Cluster, Result};
use nodes::Nodes;

use super::CONTROL_PLANE;
use super::api::namespace;
use crate::connection::Server;
use crate::crowd;
use crate::memory::{cpu_time, megabytes};
use crate::table::Table;

const PODS_OF_A_NODE: usize = 30;
/// Long enough for each node to be heard once.
const AT_REST: Duration = nodes::HEARTBEAT;

/// The scheduler with a tenth of the nodes and with all, and then controllers.
pub async fn placing(
    cluster: &Cluster,
    server: &Server,
    count: usize,
    table: &mut Table,
) -> Result<()> {
    let _few = Nodes::start(server, 0..count / 10).await?;
    shapes::measure(cluster, server, &shapes::ALL[0], count / 10, table).await?;
    workloads::measure(server, count * 2, table).await?;
    let _others = Nodes::start(server, count / 10..count).await?;
    for shape in &shapes::ALL {
        shapes::measure(cluster, server, shape, count, table).await?;
    }
    Ok(())
}

/// What a full cluster takes while nothing happens but heartbeats.
pub async fn at_rest(
    cluster: &Cluster,
    server: &Server,
    count: usize,
    table: &mut Table,
) -> Result<()> {
    const NAMESPACE: &str = "bench-full";
    let _nodes = Nodes::start(server, 0..count).await?;
    namespace(server, NAMESPACE).await?;
    let pods = count * PODS_OF_A_NODE;
    let begin = Instant::now();
    crowd::write(server, 0..pods, move |number| {
        let name = format!("pod-{number}");
        let mut pod = crowd::pod(&name, &format!("app-{}", number / PODS_OF_A_NODE), "100m");
        pod["spec"]["nodeName"] = nodes::name(number % count).into();
        vec![
            crowd::Write::Create(crowd::pods(NAMESPACE), pod),
            nodes::report(NAMESPACE, &name, "Running"),
        ]
    })
    .await?;
    let what = format!("{pods} pods on {count} nodes");
    table.add(
        format!("{what}, made and reported running"),
        format!("{:.0} s", begin.elapsed().as_secs_f64()),
    );
    usage(cluster, &what, table).await
}

/// What the renewals of the nodes' Leases take, without pods.
pub async fn heartbeats(
    cluster: &Cluster,
    server: &Server,
    count: usize,
    table: &mut Table,
) -> Result<()> {
    let _nodes = Nodes::start(server, 0..count).await?;
    usage(cluster, &format!("{count} nodes"), table).await
}

async fn usage(cluster: &Cluster, what: &str, table: &mut Table) -> Result<()> {
    // The watchers catch up first.
    tokio::time::sleep(AT_REST).await;
    let before = CONTROL_PLANE.map(|process| cpu_time(cluster, process));
    tokio::time::sleep(AT_REST).await;
    for (process, before) in CONTROL_PLANE.into_iter().zip(before) {
        let share = cpu_time(cluster, process)?
            .saturating_sub(before?)
            .div_duration_f64(AT_REST)
            * 100.0;
        let text = format!(
            "{:.0} MB, {share:.0} % of a CPU",
            megabytes(cluster, &[process])?
        );
        table.add(format!("{what}, at rest: {process}"), text);
    }
    Ok(())
}
