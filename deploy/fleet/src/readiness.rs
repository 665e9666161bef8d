//! Checks whether this machine is healthy enough for a rollout to go on. Unlike `keelson status`,
//! it ignores the other machines.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_client::nodes::is_ready;
use keelson_machine::cluster::{Cluster, Layout, Part};
use keelson_machine::processes::health;
use keelson_machine::store::Access;
use keelson_machine::{api, host, plan};
use keelson_remote::{Options, Remote};
use keelson_terminal::{Error, Result, in_time};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the IDs of the machine's processes if it is healthy.
pub async fn check(layout: &Layout) -> Result<Vec<i32>> {
    let cluster = Cluster::demand(layout)?;
    let mut pids = Vec::new();
    for process in plan::processes(&cluster, layout, &host::facts()) {
        let record = health::probe(layout, &process).await;
        pids.push(
            record
                .map_err(|fault| Error::new(format!("{}: {fault}", process.name)))?
                .pid,
        );
    }
    if cluster.has_store()
        && Access::own(layout)?
            .status(&cluster.client_url(0))
            .await?
            .leader
            == 0
    {
        return Err(Error::new("its store member knows no leader"));
    }
    if cluster.is_server() {
        let admin = Remote::connect(&Options {
            kubeconfig: Some(layout.kubeconfig("admin")),
            ..Options::default()
        })
        .await?;
        let namespace = admin.get::<serde_json::Value>("/api/v1/namespaces/kube-system");
        in_time("use the API as the administrator", TIMEOUT, namespace).await?;
    }
    // With another CNI plugin, a node may wait for the very manifests that a rollout brings.
    for name in cluster
        .node_names()
        .iter()
        .filter(|_| cluster.networking.has(Part::Cni))
    {
        if !is_ready(
            &in_time(
                "read its Node",
                TIMEOUT,
                api::client(layout)?.all::<Node>().get(name),
            )
            .await?,
        ) {
            return Err(Error::new(format!("the node {name} is not Ready")));
        }
    }
    Ok(pids)
}
