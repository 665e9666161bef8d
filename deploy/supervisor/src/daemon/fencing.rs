//! On a superseded server everything is stopped. Only the supervisor runs, to tell the other
//! machines.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::plan::Facts;
use keelson_machine::{plan, processes};
use keelson_membership::incarnation;
use keelson_membership::incarnation::superseded;

use super::stopping;

/// The new incarnation may be starting the same pods elsewhere.
const GRACE_SECONDS: u32 = 30;

/// Never returns.
pub async fn stay_stopped(layout: &Layout, cluster: &Cluster, facts: &Facts) {
    if let Err(error) = superseded::refuse(layout, cluster) {
        tracing::error!("{error}");
    }
    tokio::join!(
        stop(layout, cluster, facts),
        incarnation::listen(layout, cluster),
        incarnation::tell_others(layout, cluster)
    );
}

async fn stop(layout: &Layout, cluster: &Cluster, facts: &Facts) {
    let processes = plan::processes(cluster, layout, facts);
    // At once: whatever it still acknowledged would be lost, and an orderly end would keep the
    // virtual IP for its successor.
    if let Some(server) = processes.iter().find(|it| it.is("apiserver")) {
        processes::kill_process(layout, server).await;
    }
    let ends = processes
        .iter()
        .filter(|it| !it.is("containerd"))
        .map(|it| processes::end_process(layout, it));
    futures::future::join_all(ends).await;
    stopping::end_containers(layout, cluster, facts, GRACE_SECONDS).await;
    if let Err(error) = stopping::stop_processes(layout, cluster, facts).await {
        tracing::warn!(%error, "records of processes stay");
    }
}
