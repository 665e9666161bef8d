//! The flags of `keelson up`, and the cluster that they make of the one that is there.

use std::path::PathBuf;

use clap::Args;
use keelson_backup::trial;
use keelson_config::ComponentFlags;
use keelson_machine::cluster::{Cluster, Layout, Mark, Network, networking, ranges};
use keelson_machine::host::slot;
use keelson_machine::plan::Facts;
use keelson_machine::processes::supervisor;
use keelson_machine::store::records;
use keelson_machine::{cluster, host};
use keelson_membership::duplicate;
use keelson_objects::names;
use keelson_terminal::{Error, Result, say};

use crate::installation::{integrity, permissions};
use crate::store;

#[derive(Args, Default)]
pub struct Options {
    /// Number of nodes on this machine; with more than one, each has its own network namespace,
    /// containerd and agent [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: Option<u8>,

    /// Number of store members on this machine: 1, 3 or 5. It can be raised later [default: 1]
    #[arg(long, value_name = "M", value_parser = odd_members)]
    members: Option<u8>,

    /// Network mode of the nodes [default: host for the machine's first cluster if it has one node,
    /// else namespaces]
    #[arg(long, value_enum)]
    network: Option<Network>,

    /// Name of this machine's node, in a new cluster with one node and one store member here
    /// [default: node-1]
    #[arg(long, value_name = "NAME", value_parser = cluster::node_name)]
    node_name: Option<String>,

    #[command(flatten)]
    ranges: ranges::Options,

    #[command(flatten)]
    pub(super) networking: networking::Options,

    /// DNS domain of the cluster's Services [default: cluster.local]
    #[arg(long, value_name = "DOMAIN", value_parser = domain)]
    cluster_domain: Option<String>,

    #[command(flatten)]
    addresses: host::Addresses,

    /// This machine was moved or copied, and takes the place of the original, which is stopped for
    /// good
    #[arg(long)]
    pub moved: bool,

    #[command(flatten)]
    flags: ComponentFlags,

    /// Directory of the component binaries [default: the directory of keelson]
    #[arg(long, value_name = "DIR")]
    pub binaries: Option<PathBuf>,
}

impl Options {
    /// Nothing but the binaries is to change.
    pub fn of_binaries(binaries: Option<PathBuf>) -> Self {
        Self {
            binaries,
            flags: ComponentFlags::stored(),
            ..Self::default()
        }
    }
}

fn odd_members(text: &str) -> Result<u8, String> {
    match text.parse() {
        Ok(members @ (1 | 3 | 5)) => Ok(members),
        _ => Err("a store has 1, 3 or 5 members: an even number survives no more failures than the odd one below it"
            .to_owned()),
    }
}

fn domain(text: &str) -> Result<String, String> {
    // The names of Services come before it, and a whole name has 253 letters at most.
    let is_short = text.len() <= 100 && text.split('.').all(|label| label.len() <= 63);
    match is_short && names::dns1123_subdomain(text).is_empty() {
        true => Ok(text.to_owned()),
        false => Err("a domain has at most 100 lower-case letters, digits, '-' and '.'".to_owned()),
    }
}

/// The cluster that is there, or a new one by the options.
pub fn configure(
    layout: &Layout,
    options: &Options,
    binaries: PathBuf,
    facts: &Facts,
) -> Result<Cluster> {
    Mark::Joining.refuse(layout)?;
    Mark::Removed.refuse(layout)?;
    let mut existing = Cluster::load(layout)?;
    integrity::refuse_store_without_settings(layout)?;
    existing
        .iter_mut()
        .try_for_each(|cluster| store::begin_incarnation(layout, cluster))?;
    // Held until the cluster's file is written.
    let reserved = slot::reserve(layout.root(), existing.as_ref().map(|cluster| cluster.slot))?;
    let ranges_before = existing.as_ref().map(|cluster| cluster.ranges);
    let mut cluster = match existing {
        Some(cluster) => {
            records::refuse_unrecorded_loss(layout, &cluster)?;
            take_up(cluster, options)?
        }
        None => {
            records::prepare(layout)?;
            let slot = reserved.slot;
            let nodes = options.nodes.unwrap_or(1);
            let by_default = if slot == 0 && nodes == 1 {
                Network::Host
            } else {
                Network::Namespaces
            };
            let network = options.network.unwrap_or(by_default);
            if network == Network::Host && nodes > 1 {
                return Err(Error::new("a machine can be only one node")
                    .hint("leave --network=host out to put each node into a namespace"));
            }
            let mut cluster = Cluster::new(
                slot,
                network,
                nodes,
                options.members.unwrap_or(1),
                binaries.clone(),
            );
            let (routes, families) = (host::routes()?, options.addresses.families());
            cluster.ranges =
                options
                    .ranges
                    .choose(&routes, families, nodes, network == Network::Namespaces)?;
            cluster.cluster_dns = options.ranges.cluster_dns;
            cluster.node_name = options.node_name.clone().filter(|name| name != "node-1");
            cluster.cluster_domain = options.cluster_domain.clone();
            cluster
        }
    };
    if cluster.node_name.is_some() && (cluster.nodes > 1 || cluster.members > 1) {
        return Err(
            Error::new("a machine with a --node-name has one node and one store member")
                .hint("leave --nodes and --members out"),
        );
    }
    cluster.binaries = binaries;
    options
        .networking
        .give(&mut cluster.networking, supervisor::is_running(layout))?;
    let is_server = cluster.is_server();
    options
        .networking
        .give_encryption(&mut cluster.networking, is_server)?;
    options
        .addresses
        .refuse_ranges(&cluster.ranges, ranges_before)?;
    options.addresses.give(layout, &mut cluster)?;
    options.flags.give(&mut cluster, layout, facts)?;
    permissions::restrict(layout, &cluster)?;
    cluster.save(layout)?;
    duplicate::note_hardware(layout);
    drop(reserved);
    Ok(cluster)
}

/// What may change about a cluster that exists: it may gain nodes, members of the store and a
/// second IP family.
fn take_up(mut cluster: Cluster, options: &Options) -> Result<Cluster> {
    if let Some(member) = &cluster.recovering {
        return Err(
            Error::new("a recovery of the store was cut short").hint(format!(
                "finish it: keelson store recover --member={member} (with the flags that it had)"
            )),
        );
    }
    if options.members.is_some() || options.nodes.is_some() {
        trial::refuse(&cluster)?;
    }
    if cluster.joined.is_some() && (options.members.is_some() || options.nodes.is_some()) {
        return Err(
            Error::new("this machine has joined a cluster").hint("leave --nodes and --members out")
        );
    }
    match options.members {
        Some(members) if members < cluster.members => {
            return Err(Error::new(format!(
                "this cluster's store has {} members",
                cluster.members
            ))
            .hint("leave --members out: members are not taken away by `up`"));
        }
        Some(members) if members > cluster.members => {
            cluster.founders = Some(cluster.founding_members());
            cluster.members = members;
        }
        _ => {}
    }
    if options
        .network
        .is_some_and(|network| network != cluster.network)
    {
        return Err(
            Error::new("the network of a cluster cannot change").hint("leave --network out")
        );
    }
    let mut ranges = cluster.ranges;
    if options.ranges.add_a_family(&ranges) {
        let has_namespaces = cluster.network == Network::Namespaces;
        ranges = options
            .ranges
            .extend(&ranges, &host::routes()?, cluster.nodes, has_namespaces)?;
    }
    options
        .ranges
        .refuse_change(&ranges, cluster.dns_address())?;
    // A worker's supervisor passes on what the servers say. One configuration file may serve all
    // machines, so this is no error.
    if cluster.is_server() || std::env::var_os(supervisor::STORED_SETTINGS).is_some() {
        cluster.ranges = ranges;
    } else if ranges != cluster.ranges {
        say!(
            "\nA worker gets its second ranges from the servers, once one of them has been given them."
        );
    }
    cluster.ranges.has_room_for(options.nodes.unwrap_or(1))?;
    if let Some(own) = cluster
        .node_names()
        .first()
        .filter(|own| options.node_name.as_ref().is_some_and(|name| name != *own))
    {
        return Err(Error::new(format!(
            "this machine is the node {own}, and keeps its name"
        ))
        .hint("leave node-name out"));
    }
    if options
        .cluster_domain
        .as_ref()
        .is_some_and(|domain| domain != cluster.domain())
    {
        return Err(
            Error::new(format!("this cluster's names end in {}", cluster.domain()))
                .hint("leave --cluster-domain out: every pod has that domain in its resolv.conf"),
        );
    }
    match options.nodes {
        Some(nodes) if nodes != cluster.nodes && cluster.network == Network::Host => {
            Err(Error::new("this cluster's one node is the machine itself")
                .hint("leave --nodes out, or use another --root"))
        }
        Some(nodes) if nodes < cluster.nodes => Err(Error::new(format!(
            "this cluster has {} nodes; nodes are not taken away by `up`",
            cluster.nodes
        ))
        .hint("leave --nodes out")),
        Some(nodes) => {
            cluster.nodes = nodes;
            Ok(cluster)
        }
        None => Ok(cluster),
    }
}
