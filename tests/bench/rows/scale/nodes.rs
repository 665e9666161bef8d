//! Nodes without agents: the benchmark renews their leases and reports on their pods.

use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;
use keelson_harness::{Failure, Result};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::connection::Server;
use crate::crowd::{self, Write};
use crate::watch::Watch;

pub const HEARTBEAT: Duration = Duration::from_secs(10);
pub const PATH: &str = "/api/v1/nodes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
const ZONES: usize = 3;
/// Nodes whose heartbeats share a connection.
const OF_A_CONNECTION: usize = 250;

/// They are alive until this is dropped.
pub struct Nodes {
    _heartbeats: JoinSet<()>,
}

pub fn name(number: usize) -> String {
    format!("played-{number}")
}

/// As in scheduler_perf. It brings a subnet, since the cluster's range has too few.
pub fn node(number: usize) -> Value {
    let labels = json!({ "played": "true", "kubernetes.io/hostname": name(number),
        "topology.kubernetes.io/zone": format!("zone-{}", number % ZONES) });
    let room = json!({ "cpu": "4", "memory": "32Gi", "pods": "110" });
    let subnet = format!("10.{}.{}.0/24", number / 256, number % 256);
    json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name(number), "labels": labels },
        "spec": { "podCIDR": subnet, "podCIDRs": [subnet] },
        "status": { "capacity": room, "allocatable": room, "conditions": [condition("Ready")] } })
}

fn condition(kind: &str) -> Value {
    json!({ "type": kind, "status": "True", "lastTransitionTime": format!("{:.0}", Timestamp::now()) })
}

fn lease(number: usize) -> Value {
    json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": name(number) },
        "spec": { "holderIdentity": name(number), "leaseDurationSeconds": 40, "renewTime": format!("{:.6}", Timestamp::now()) } })
}

/// What an agent says of a pod.
pub fn report(namespace: &str, pod: &str, phase: &str) -> Write {
    let conditions = [
        "PodReadyToStartContainers",
        "Initialized",
        "Ready",
        "ContainersReady",
        "PodScheduled",
    ]
    .map(condition);
    let container = json!({ "name": "c", "image": "none", "imageID": format!("sha256:{:064}", 0), "ready": true, "restartCount": 0,
        "containerID": format!("containerd://{:064}", 0), "state": { "running": {} } });
    let status =
        json!({ "phase": phase, "conditions": conditions, "containerStatuses": [container] });
    Write::Patch(
        format!("{}/{pod}/status", crowd::pods(namespace)),
        json!({ "status": status }),
    )
}

impl Nodes {
    /// Returns when all of them take pods.
    pub async fn start(server: &Server, numbers: Range<usize>) -> Result<Nodes> {
        let mut watch = Watch::from_now(server, PATH).await?;
        let make = |number| {
            vec![
                Write::Create(PATH.into(), node(number)),
                Write::Create(LEASES.into(), lease(number)),
            ]
        };
        let untainted = watch.until(numbers.len(), |node| {
            node["spec"]["taints"].as_array().is_none_or(Vec::is_empty)
        });
        tokio::try_join!(crowd::write(server, numbers.clone(), make), untainted)?;
        let mut heartbeats = JoinSet::new();
        for first in numbers.clone().step_by(OF_A_CONNECTION) {
            let own = first..numbers.end.min(first + OF_A_CONNECTION);
            let mut turns = tokio::time::interval(HEARTBEAT / u32::try_from(own.len())?);
            turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            let mut connection = server.connect().await?;
            let beat = async move {
                for number in own.cycle() {
                    turns.tick().await;
                    Write::Patch(format!("{LEASES}/{}", name(number)), lease(number))
                        .send(&mut connection)
                        .await?;
                }
                Ok::<_, Failure>(())
            };
            heartbeats.spawn(async {
                beat.await
                    .unwrap_or_else(|error| eprintln!("heartbeats have ended: {error}"))
            });
        }
        Ok(Nodes {
            _heartbeats: heartbeats,
        })
    }
}
