//! The cluster as it was first made: written once, taken up by every later `keelson up`.

mod addresses;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::PathBuf;

use keelson_files::damage::{Failure, examine};
use keelson_formats::family::Family;
use keelson_formats::terminal::quoted;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

pub use self::addresses::url;
use super::networking::{Networking, Part};
use super::ranges::Ranges;
use super::{Layout, Ports};
use crate::files;

/// The version of `cluster.json`; a newer one is refused. An earlier release would run an encrypted
/// node unencrypted.
const FORMAT: u32 = 6;
const WITNESS_FORMAT: u32 = 5;
/// The format for an unencrypted trial or later incarnation. A witness does not use it, since an
/// earlier release would take the witness for a server.
const INCARNATION_FORMAT: u32 = 4;
/// The format for a cluster that has never been restored or recovered. An earlier release would
/// take any other cluster for the first incarnation.
const IPV6_FORMAT: u32 = 3;
/// The format for a cluster without IPv6.
const IPV4_FORMAT: u32 = 2;
/// The format for a cluster with the default ranges and node names, which are all that a release of
/// that format knows.
const FIRST_FORMAT: u32 = 1;

pub const DOMAIN: &str = "cluster.local";

/// How the nodes of this machine stand in the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Network {
    /// The machine is the only node and uses its own network.
    #[default]
    Host,
    /// Each node has its own network namespace, attached to a bridge.
    Namespaces,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub format: u32,
    /// The incarnation of a server's store; 0 until the first restore or recovery. A worker's
    /// incarnation is kept by `keelson_membership::incarnation`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub incarnation: u64,
    /// Made by `keelson restore --trial`: only a store and an API server, cut off from every
    /// network.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trial: bool,
    /// The machine has a voter of the store, and neither a node nor a control plane.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
    /// Tells clusters on one machine apart: ports, link names, subnets and cgroups follow from it.
    pub slot: u8,
    pub network: Network,
    pub nodes: u8,
    pub members: u8,
    /// Members that the store began with; the others joined it later. All, if nothing is said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founders: Option<u8>,
    /// The member of which a cluster of one is being made; nothing may start before that is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovering: Option<String>,
    /// The ID that the store had when that recovery began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovering_store: Option<u64>,
    /// The address by which other machines know this one, for as long as the machine has it: nodes
    /// keep the address that they were created with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The user named `address`, so no other one takes its place unasked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub address_is_given: bool,
    /// With dual stack: the machine's address of the second family, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<IpAddr>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub second_address_is_given: bool,
    /// Where others reach the API server, if not at `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_address: Option<IpAddr>,
    /// The address of the API that one of the servers holds at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_ip: Option<IpAddr>,
    /// Further names and addresses in the API server's certificate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tls_sans: Vec<String>,
    /// The user's flags for components that are in force, from the configuration file and from
    /// `--flag`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra_flags: Flags,
    /// None if an earlier release wrote this file last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// What worked before a change that has not been seen to work yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_good: Option<LastGood>,
    /// Whether the API server writes an audit log, as that of every server does once `keelson up`
    /// has run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub writes_audit_log: bool,
    /// Whether the nodes reserve memory for Keelson. `keelson up` sets it on every machine but a
    /// witness.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reserves_memory: bool,
    #[serde(default, skip_serializing_if = "Ranges::is_default")]
    pub ranges: Ranges,
    #[serde(default, skip_serializing_if = "Networking::is_default")]
    pub networking: Networking,
    /// The name of the first machine's only node and store member, if they are not `node-1` and
    /// `member-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The address of the cluster DNS, if it is not the default of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_dns: Option<IpAddr>,
    /// The DNS domain of Service names, if it is not [`DOMAIN`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_domain: Option<String>,
    /// Members of the store on other machines reach those on this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open_store: bool,
    /// The cluster that this machine has joined, if it did not begin here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined: Option<Joined>,
    /// The directory of the component binaries.
    pub binaries: PathBuf,
}

pub fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Command-line flags, keyed by component, such as `apiserver: ["--v=4"]`.
pub type Flags = BTreeMap<String, Vec<String>>;

/// What the configuration and the command line said at the last `up`, beside the flags in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The configuration file, if it is not the default one.
    pub file: Option<PathBuf>,
    /// The flags that were given with `--flag`.
    pub given: Flags,
    /// For each flag that names a file, the digest of its content.
    pub digests: BTreeMap<String, String>,
    /// The environment variables of the node agents.
    pub environment: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub autonomous: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastGood {
    pub flags: Flags,
    pub settings: Option<Settings>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// This machine's name as a node.
    pub node: String,
    /// The gRPC listener of the API server by which it joined.
    pub api: String,
    /// If it is a server or a witness: the members of the store that were there before its own. A
    /// worker runs nothing but the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<Member>>,
}

/// A member of the store, as others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub peer_url: String,
    pub client_url: String,
}

impl Cluster {
    pub fn new(slot: u8, network: Network, nodes: u8, members: u8, binaries: PathBuf) -> Self {
        Self {
            format: FIRST_FORMAT,
            slot,
            network,
            nodes,
            members,
            binaries,
            reserves_memory: true,
            ..Self::default()
        }
    }

    /// The cluster that was made here before, if any.
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.cluster_file();
        let parse = |path: &std::path::Path| {
            Ok(serde_json::from_slice::<Self>(
                &keelson_files::read_editable(path)?,
            )?)
        };
        let cluster = match examine::<_, std::io::Error>(|| parse(&path)) {
            Ok(cluster) => cluster,
            Err(Failure::Inconclusive(error)) if error.kind() == ErrorKind::NotFound => {
                return Ok(None);
            }
            Err(Failure::Damaged(error)) => {
                let copy = Self::copy_file(layout);
                let (from, to) = (quoted(copy.display()), quoted(path.display()));
                let remedy = match parse(&copy) {
                    Ok(_) => format!("put back what keelson last wrote: cp {from} {to}"),
                    Err(_) => "take it from a backup".to_owned(),
                };
                return Err(
                    Error::new(format!("{} is damaged: {error}", path.display())).hint(format!(
                        "{remedy}; or if you have edited it, add an empty line to its end"
                    )),
                );
            }
            Err(Failure::Inconclusive(error)) => return Err(Error::file("read", &path, error)),
        };
        if cluster.format > FORMAT {
            let what = format!(
                "{} was written by a newer keelson (format {})",
                path.display(),
                cluster.format
            );
            return Err(
                Error::new(what).hint("use the keelson that made this cluster, or a newer one")
            );
        }
        Ok(Some(cluster))
    }

    /// For commands that make none.
    pub fn demand(layout: &Layout) -> Result<Self> {
        Self::demand_or(layout, "make one with `keelson up`")
    }

    /// The same with another hint.
    pub fn demand_or(layout: &Layout, hint: &str) -> Result<Self> {
        let none = || {
            Error::new(format!(
                "there is no cluster below {}",
                layout.root().display()
            ))
            .hint(hint)
        };
        Self::load(layout)?.ok_or_else(none)
    }

    /// For commands that only a server takes. `hint` says where to type them.
    pub fn require_server(&self, hint: &str) -> Result<()> {
        self.refuse_witness(hint)?;
        if self.is_server() {
            Ok(())
        } else {
            Err(Error::new("this machine is a worker").hint(hint))
        }
    }

    /// For commands that need a node, the API or the cluster's keys.
    pub fn refuse_witness(&self, hint: &str) -> Result<()> {
        if self.is_witness {
            Err(Error::new("this machine is a witness").hint(hint))
        } else {
            Ok(())
        }
    }

    pub fn save(&self, layout: &Layout) -> Result<()> {
        let format = match self.ranges {
            _ if self.is_witness => WITNESS_FORMAT,
            _ if self.networking.is_encrypted() => FORMAT,
            _ if self.incarnation > 0 || self.is_trial => INCARNATION_FORMAT,
            ranges if ranges.has(Family::V6) => IPV6_FORMAT,
            ranges if ranges.is_default() && self.node_name.is_none() => {
                if self.format == FORMAT {
                    FIRST_FORMAT
                } else {
                    self.format
                }
            }
            _ => IPV4_FORMAT,
        };
        let text = serde_json::to_vec_pretty(&Self {
            format,
            ..self.clone()
        })
        .expect("a cluster is always JSON");
        files::write(&layout.cluster_file(), &text, 0o600)?;
        // On a full disk the cluster starts without it.
        let _ = files::write(&Self::copy_file(layout), &text, 0o600);
        Ok(())
    }

    /// A worker has no backup, and without its settings it could not even be purged.
    fn copy_file(layout: &Layout) -> PathBuf {
        layout.cluster_file().with_added_extension("copy")
    }

    pub fn ports(&self) -> Ports {
        Ports::of(self.slot)
    }

    /// Returns the node name, if the machine is a single node with a name of its own.
    fn own_name(&self) -> Option<&String> {
        self.joined
            .as_ref()
            .map(|joined| &joined.node)
            .or(self.node_name.as_ref())
    }

    /// The name of the machine's first node, or of the witness.
    pub fn machine_name(&self) -> String {
        self.own_name().map_or("node-1", String::as_str).to_owned()
    }

    /// The name of the certificate and key files with which the machine proves who it is.
    pub fn identity_name(&self) -> String {
        if self.is_witness {
            "raftstore".to_owned()
        } else {
            self.machine_name()
        }
    }

    /// A witness has none.
    pub fn node_names(&self) -> Vec<String> {
        match self.own_name() {
            _ if self.is_witness => Vec::new(),
            Some(name) => vec![name.clone()],
            None => (1..=self.nodes)
                .map(|number| format!("node-{number}"))
                .collect(),
        }
    }

    /// Whether the machine has a part in running the cluster, rather than pods alone.
    pub fn is_server(&self) -> bool {
        self.has_store() && !self.is_witness
    }

    /// Whether the machine has a member of the store, as servers and witnesses do.
    pub fn has_store(&self) -> bool {
        self.joined
            .as_ref()
            .is_none_or(|joined| joined.members.is_some())
    }

    /// Whether the node's address exists only inside the encrypted network.
    pub fn is_behind_nat(&self) -> bool {
        let is_overlay = |address| keelson_mesh::is_overlay_address(&self.machine_name(), address);
        self.networking.encryption.is_some() && self.address.is_some_and(is_overlay)
    }

    /// Whether the agent filters who reaches its pods. In an encrypted network, the tunnel does
    /// that.
    pub fn drops_strangers(&self) -> bool {
        let has_own_network = self.network == Network::Host && self.networking.has(Part::Cni);
        has_own_network && !self.is_witness && !self.networking.is_encrypted()
    }

    /// An autonomous worker starts its pods from its offline cache while no server responds.
    pub fn is_autonomous(&self) -> bool {
        self.settings
            .as_ref()
            .is_some_and(|settings| settings.autonomous)
    }

    /// Whether the cluster can have no server but this machine.
    pub fn is_alone(&self) -> bool {
        self.joined.is_none() && !self.open_store
    }

    /// Returns the names of the store's members on this machine. A member that joined has the name
    /// of its machine.
    pub fn member_names(&self) -> Vec<String> {
        match self.own_name() {
            Some(name) => (0..self.members).map(|_| name.clone()).collect(),
            None => (1..=self.members)
                .map(|number| format!("member-{number}"))
                .collect(),
        }
    }

    /// After the machine's first node or member has got another name than it had `before`. Flags
    /// for processes that are gone go too.
    pub fn rename_flags(&mut self, before: &Cluster) {
        let renamed = |component: &str| {
            let Some((kind, owner)) = component.split_once('-') else {
                return Some(component.to_owned());
            };
            let names = |cluster: &Cluster| {
                if kind == "raftstore" {
                    cluster.member_names()
                } else {
                    cluster.node_names()
                }
            };
            let index = names(before).iter().position(|name| name == owner)?;
            Some(format!("{kind}-{}", names(self).get(index)?))
        };
        let rename = |flags: &Flags| -> Flags {
            flags
                .iter()
                .filter_map(|(component, own)| Some((renamed(component)?, own.clone())))
                .collect()
        };
        let (flags, given) = (
            rename(&self.extra_flags),
            self.settings
                .as_ref()
                .map(|settings| rename(&settings.given)),
        );
        (self.extra_flags, self.last_good) = (flags, None);
        self.settings
            .iter_mut()
            .zip(given)
            .for_each(|(settings, given)| settings.given = given);
    }

    pub fn cgroup_root(&self, node: &str) -> String {
        format!("/keelson{}/{node}", self.slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_before_address_and_domain_could_be_chosen_is_read() {
        let old = r#"{"format":1,"slot":0,"network":"host","nodes":1,"members":1,"binaries":"/opt/keelson"}"#;
        let cluster: Cluster = serde_json::from_str(old).expect("readable");
        assert_eq!(
            (cluster.dns_address(), cluster.domain()),
            (IpAddr::from([10, 96, 0, 10]), DOMAIN)
        );
        assert!(!cluster.reserves_memory);
    }
}
