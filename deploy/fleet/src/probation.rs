//! A change is on probation until the machine is healthy with it, and the pods that ran before
//! still run.
//!
//! Meanwhile the node agents report pressure, but evict nothing. So a mistaken threshold is undone
//! before it has cost a pod.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::ListOptions;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{api, files};
use keelson_terminal::{Error, Result, in_time, retry};
use tokio::time::{Instant, sleep};

use crate::baseline::{Baseline, Harm, Workload};
use crate::readiness;

const TIMEOUT: Duration = Duration::from_secs(10);
const HEALTHY_WITHIN: Duration = Duration::from_secs(90);
/// The minimum time for which a machine must stay healthy, since a process may fail only at its
/// first real work.
const STEADY_FOR: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);

/// Returns the path of the file that tells a node's agent not to evict pods.
fn mark(layout: &Layout, node: &str) -> PathBuf {
    layout.node_state(node).join("agent/probation")
}

/// Notes how the pods fare before the change.
pub async fn begin(layout: &Layout, cluster: &Cluster) -> Result<Baseline> {
    let before = retry(HEALTHY_WITHIN, PAUSE, async || {
        workload(layout, cluster).await
    })
    .await?;
    let baseline = Baseline::of(&before, jiff::Timestamp::now());
    // A node that is short of something already has to go on evicting.
    for node in before
        .nodes
        .iter()
        .filter_map(|node| node.metadata.name.as_ref())
        .filter(|_| !baseline.has_troubles())
    {
        files::write(&mark(layout, node), b"", 0o600)?;
    }
    Ok(baseline)
}

pub fn end(layout: &Layout, cluster: &Cluster) -> Result<()> {
    cluster
        .node_names()
        .iter()
        .try_for_each(|node| files::remove(&mark(layout, node)))
}

/// What must stay the same while the machine is watched.
struct Running {
    pids: Vec<i32>,
    restarts: BTreeMap<String, i32>,
}

impl Running {
    fn describe_change(&self, before: &Running) -> Option<String> {
        if self.pids != before.pids {
            return Some("a process keeps restarting".to_owned());
        }
        let restarted = self
            .restarts
            .iter()
            .find(|(pod, count)| before.restarts.get(*pod) != Some(count));
        restarted.map(|(pod, _)| format!("the pod {pod} keeps restarting"))
    }
}

/// Waits until the machine and its pods have been healthy, without a restart, for as long as the
/// pods' probes need. Without a baseline, only the machine counts.
pub async fn pass(layout: &Layout, cluster: &Cluster, baseline: Option<&Baseline>) -> Result<()> {
    let needed = STEADY_FOR.max(baseline.map(Baseline::probe_time).unwrap_or_default());
    let attempt = async || {
        let (first, since) = (examine(layout, cluster, baseline).await?, Instant::now());
        while since.elapsed() < needed {
            sleep(PAUSE).await;
            if let Some(change) = examine(layout, cluster, baseline)
                .await?
                .describe_change(&first)
            {
                return Err(Harm::Passing(change));
            }
        }
        Ok(())
    };
    let verdict = async || match attempt().await {
        Ok(()) => Ok(Ok(())),
        Err(Harm::Lasting(harm)) => Ok(Err(Error::new(harm))),
        Err(Harm::Passing(harm)) => Err(Error::new(harm)),
    };
    retry(HEALTHY_WITHIN, PAUSE, verdict).await?
}

async fn examine(
    layout: &Layout,
    cluster: &Cluster,
    baseline: Option<&Baseline>,
) -> Result<Running, Harm> {
    let passing = |error: Error| Harm::Passing(error.to_string());
    let pids = readiness::check(layout).await.map_err(passing)?;
    let Some(baseline) = baseline else {
        return Ok(Running {
            pids,
            restarts: BTreeMap::new(),
        });
    };
    let workload = workload(layout, cluster).await.map_err(passing)?;
    baseline.harm(&workload).map_or_else(
        || {
            Ok(Running {
                pids,
                restarts: baseline.restarts(&workload),
            })
        },
        Err,
    )
}

async fn workload(layout: &Layout, cluster: &Cluster) -> Result<Workload> {
    let mut workload = Workload::default();
    for name in cluster.node_names() {
        let client = api::client(layout)?;
        let bound_here = ListOptions::fields(format!("spec.nodeName={name}"));
        workload
            .nodes
            .extend(in_time("read its Node", TIMEOUT, client.all::<Node>().find(&name)).await?);
        workload.pods.extend(
            in_time(
                "list its pods",
                TIMEOUT,
                client.all::<Pod>().list(&bound_here),
            )
            .await?
            .items,
        );
    }
    Ok(workload)
}
