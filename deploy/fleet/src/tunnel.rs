//! The state of a machine's WireGuard tunnel, as its report carries it.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_mesh::{Report, Via};
use serde::{Deserialize, Serialize};

/// A machine's paths to the other nodes, counted so that the report does not grow with the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(
    tag = "state",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
pub enum Tunnel {
    /// The network is not encrypted.
    Off,
    /// The network is encrypted, and the tunnel process has not reported yet.
    Starting,
    Up {
        in_kernel: bool,
        direct: usize,
        relayed: usize,
        broken: usize,
    },
    /// A later release has reported a state that this one does not know.
    #[serde(other)]
    Unknown,
}

impl Tunnel {
    /// Reads the state of this machine's tunnel. Returns `None` on a witness, which has no node.
    pub fn of(layout: &Layout, cluster: &Cluster) -> Option<Tunnel> {
        let node = cluster
            .node_names()
            .into_iter()
            .next()
            .filter(|_| !cluster.is_witness)?;
        if !cluster.networking.is_encrypted() {
            return Some(Tunnel::Off);
        }
        let Some(report) = Report::read(&layout.node_runtime(&node)) else {
            return Some(Tunnel::Starting);
        };
        let working = Vec::from_iter(report.peers.values().filter(|peer| peer.works()));
        let direct = working
            .iter()
            .filter(|peer| matches!(peer.via, Some(Via::Direct(_))))
            .count();
        let (relayed, broken) = (working.len() - direct, report.peers.len() - working.len());
        Some(Tunnel::Up {
            in_kernel: report.in_kernel,
            direct,
            relayed,
            broken,
        })
    }
}
