//! One process of the plan, and what the plan needs to know of the machine.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, Network};

/// When a process is stopped relative to the others: the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Agent,
    Control,
    Api,
    Runtime,
    Store,
}

/// One supervised process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessSpec {
    pub name: String,
    pub binary: PathBuf,
    pub arguments: Vec<String>,
    /// The network namespace in which it runs, by name.
    pub namespace: Option<String>,
    pub stage: Stage,
    pub inputs: Inputs,
}

/// What a process reads at its start beside its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inputs {
    pub environment: BTreeMap<String, String>,
    /// The digests of the files that the user's flags name.
    pub digests: Vec<String>,
}

impl Inputs {
    /// Changes when any of them does; empty if there are none.
    pub fn revision(&self) -> String {
        match *self == Self::default() {
            true => String::new(),
            false => hex::encode(Sha256::digest(
                serde_json::json!([self.environment, self.digests]).to_string(),
            )),
        }
    }
}

impl ProcessSpec {
    /// Whether a name means this process: its own, or that of its kind (`nodeagent` for
    /// `nodeagent-node-1`).
    pub fn is(&self, name: &str) -> bool {
        self.name == name || self.kind() == name
    }

    /// What follows the kind in its name: its member or its node.
    pub fn owner(&self) -> &str {
        self.name.split_once('-').map_or("", |(_, owner)| owner)
    }

    pub fn kind(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }
}

/// What the plan needs to know about the machine.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The machine's address as others see it.
    pub host_address: IpAddr,
    pub containerd: PathBuf,
}

/// The machine's address, as others see it.
pub fn host_address(cluster: &Cluster, facts: &Facts) -> IpAddr {
    cluster.address.unwrap_or(facts.host_address)
}

/// The same, and its address of a second family.
pub fn host_addresses(cluster: &Cluster, facts: &Facts) -> Vec<IpAddr> {
    [host_address(cluster, facts)]
        .into_iter()
        .chain(cluster.second_address)
        .collect()
}

/// The address under which nodes and people reach the API server.
pub fn api_address(cluster: &Cluster, facts: &Facts) -> IpAddr {
    match cluster.network {
        _ if cluster.is_trial => cluster.ranges.primary().loopback(),
        Network::Host => cluster
            .advertise_address
            .unwrap_or_else(|| host_address(cluster, facts)),
        Network::Namespaces => cluster.api_on_bridge(),
    }
}

/// The name of the process that is a node's agent.
pub fn agent_process(node: &str) -> String {
    format!("nodeagent-{node}")
}
