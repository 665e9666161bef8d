//! What a machine has found wrong with itself. `keelson status`, `doctor` and `why` share these
//! types, so none reads another's sentences.
//!
//! The agent serves its findings at [`AGENT_PATH`], and `keelson status -o json` has those of the
//! whole machine. Both are made only when somebody asks.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The agent responds to a `GET` of this path with a JSON list of findings.
pub const AGENT_PATH: &str = "/findings";
/// This annotation of a Node has the agent's main settings, as `NAME=VALUE` with spaces between
/// them. The Node's history then tells when a setting changed, wherever it came from.
pub const AGENT_SETTINGS: &str = "keelson.dev/agent-settings";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Finding {
    /// The peer replies to none of the tunnel's probes, directly or through a relay.
    NoTunnelPath {
        from: String,
        to: String,
    },
    /// The peer replies to probes, and WireGuard has no session with it.
    NoHandshake {
        from: String,
        to: String,
    },
    Shortage(Shortage),
    /// A pod's shim or one of its volumes does not respond.
    Stalled {
        namespace: String,
        pod: String,
        part: String,
    },
    /// A Service has this address, and no interface of the node could hold it as a virtual IP.
    AddressOffLink {
        address: IpAddr,
    },
    /// `component` is the name that `keelson logs` takes, and `process` has that of the node or the
    /// member behind it.
    ProcessDown {
        component: String,
        process: String,
        fault: String,
    },
    /// A check of the machine has failed, from which nothing else is concluded. `next` is empty if
    /// the message has the remedy.
    Machine {
        message: String,
        next: String,
    },
    /// A later release has found something that this one does not know.
    #[serde(other)]
    Unknown,
}

impl Finding {
    /// Evaluates what the tunnel of the node `from` reports of one peer.
    pub fn of_tunnel(from: &str, to: &str, has_path: bool, has_handshake: bool) -> Option<Finding> {
        let (from, to) = (from.to_owned(), to.to_owned());
        match (has_path, has_handshake) {
            (false, _) => Some(Finding::NoTunnelPath { from, to }),
            (true, false) => Some(Finding::NoHandshake { from, to }),
            (true, true) => None,
        }
    }
}

/// What to do about [`Finding::NoTunnelPath`].
pub const OPEN_TUNNEL: &str = "if the tunnel runs at both ends, open UDP port 4790 of either, or TCP port 6447 of the servers";
/// What to do about [`Finding::NoHandshake`].
pub const SEE_TUNNEL: &str = "see `keelson logs tunnel` at both ends";

/// This is the line that `keelson status` prints.
impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::NoTunnelPath { from, to } => {
                write!(
                    formatter,
                    "WireGuard does not get from {from} to {to}; {OPEN_TUNNEL}"
                )
            }
            Finding::NoHandshake { from, to } => {
                write!(
                    formatter,
                    "WireGuard gets from {from} to {to}, and has no handshake; {SEE_TUNNEL}"
                )
            }
            Finding::Shortage(shortage) => shortage.fmt(formatter),
            Finding::Stalled {
                namespace,
                pod,
                part,
            } => {
                write!(
                    formatter,
                    "{part} of pod {namespace}/{pod} does not respond"
                )
            }
            Finding::AddressOffLink { address } => {
                write!(formatter, "{address} is in no subnet of this machine")
            }
            Finding::ProcessDown { process, fault, .. } => write!(formatter, "{process}: {fault}"),
            Finding::Machine { message, next } if next.is_empty() => formatter.write_str(message),
            Finding::Machine { message, next } => write!(formatter, "{message}; {next}"),
            Finding::Unknown => formatter.write_str("a later release has found a problem"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    Memory,
    /// The memory that is left for pods after the reservations.
    PodMemory,
    Disk,
    Inodes,
    Pids,
}

/// Less of a resource is free than an eviction threshold asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    pub resource: Resource,
    /// Upstream's name for it, such as `memory.available`.
    pub signal: String,
    pub threshold: u64,
    pub available: u64,
    pub capacity: u64,
}

impl Shortage {
    /// Returns the type of the Node's condition that the shortage makes true.
    pub fn condition(&self) -> &'static str {
        match self.resource {
            Resource::Memory | Resource::PodMemory => "MemoryPressure",
            Resource::Disk | Resource::Inodes => "DiskPressure",
            Resource::Pids => "PIDPressure",
        }
    }

    /// Returns true if the threshold is at fault and not the load: it keeps more than half of the
    /// machine's resource free.
    pub fn is_excessive(&self) -> bool {
        self.resource != Resource::PodMemory && self.threshold > self.capacity / 2
    }

    pub fn amount(&self, amount: u64) -> String {
        match self.resource {
            Resource::Inodes | Resource::Pids => amount.to_string(),
            _ if amount >= 10 << 30 => format!("{} GiB", amount >> 30),
            _ => format!("{} MiB", amount >> 20),
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [threshold, available, capacity] =
            [self.threshold, self.available, self.capacity].map(|it| self.amount(it));
        write!(
            formatter,
            "{} is {available} of {capacity}, and its eviction threshold is {threshold}",
            self.signal
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_of_a_later_release_does_not_hide_the_others() {
        let json = r#"[{"type": "New", "a": 1}, {"type": "NoTunnelPath", "from": "a", "to": "b", "new": 1}]"#;
        let findings: Vec<Finding> = serde_json::from_str(json).expect("findings");
        assert_eq!(
            findings,
            [
                Finding::Unknown,
                Finding::of_tunnel("a", "b", false, true).expect("a finding")
            ]
        );
    }
}
