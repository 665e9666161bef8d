//! `keelson up`: from nothing, or from what was there before, to a cluster whose nodes are Ready.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keelson_objects::names;

use crate::cluster::{Cluster, Network};
use crate::config::{self, ComponentFlags};
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::networking::{self, Part};
use crate::output::say;
use crate::plan::Facts;
use crate::progress::Progress;
use crate::standing::Mark;
use crate::{
    api, backup, certs, containerd, doctor, duplicate, firewall, kubeconfig, machine, network, node_metadata,
    permissions, person, pki, plan, ranges, rollout, second_family, servers, slot, store, superseded, supervisor,
    trial, upgrade,
};

/// The names under which configurations ask for the CNI plugin.
const PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
pub const SERVED_LIMIT: Duration = Duration::from_secs(60);
pub const READY_LIMIT: Duration = Duration::from_secs(120);
const MEMBERS_LIMIT: Duration = Duration::from_secs(120);

#[derive(Args, Default)]
pub struct Options {
    /// Number of nodes on this machine; with more than one, each has its own network namespace, containerd and agent [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: Option<u8>,

    /// Number of store members on this machine: 1, 3 or 5. It can be raised later [default: 1]
    #[arg(long, value_name = "M", value_parser = odd_members)]
    members: Option<u8>,

    /// Network mode of the nodes [default: host for the machine's first cluster if it has one node, else namespaces]
    #[arg(long, value_enum)]
    network: Option<Network>,

    /// Name of this machine's node, in a new cluster with one node and one store member here [default: node-1]
    #[arg(long, value_name = "NAME", value_parser = node_name)]
    node_name: Option<String>,

    #[command(flatten)]
    ranges: ranges::Options,

    #[command(flatten)]
    networking: networking::Options,

    /// DNS domain of the cluster's Services [default: cluster.local]
    #[arg(long, value_name = "DOMAIN", value_parser = domain)]
    cluster_domain: Option<String>,

    #[command(flatten)]
    addresses: machine::Addresses,

    /// This machine was moved or copied, and takes the place of the original, which is stopped for good
    #[arg(long)]
    moved: bool,

    #[command(flatten)]
    flags: ComponentFlags,

    /// Directory of the component binaries [default: the directory of keelson]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

impl Options {
    /// Nothing but the programs is to change.
    pub fn of_programs(binaries: Option<PathBuf>) -> Self {
        Self { binaries, flags: ComponentFlags::stored(), ..Self::default() }
    }
}

fn odd_members(text: &str) -> std::result::Result<u8, String> {
    match text.parse() {
        Ok(members @ (1 | 3 | 5)) => Ok(members),
        _ => Err("a store has 1, 3 or 5 members: an even number survives no more failures than the odd one below it"
            .to_owned()),
    }
}

/// A node's files lie beside those of the components, and its certificate must not pass for the API server's.
pub fn node_name(text: &str) -> std::result::Result<String, String> {
    let taken = [
        "admin",
        "operator",
        "apiserver",
        "front-proxy",
        "controllers",
        "scheduler",
        "raftstore",
        "ca",
        "sa",
        "processes",
    ];
    if text.len() > 63 || !names::dns1123_subdomain(text).is_empty() {
        return Err("a node's name has at most 63 lower-case letters, digits, '-' and '.'".to_owned());
    }
    let is_of_the_api = ["localhost", "kubernetes"].contains(&text) || text.starts_with("kubernetes.default");
    match taken.contains(&text) || is_of_the_api || crate::cluster::is_founders_name(text) {
        true => Err("this is the name of a part of the cluster".to_owned()),
        false => Ok(text.to_owned()),
    }
}

fn domain(text: &str) -> std::result::Result<String, String> {
    // The names of Services come before it, and a whole name has 253 letters at most.
    let is_short = text.len() <= 100 && text.split('.').all(|label| label.len() <= 63);
    match is_short && names::dns1123_subdomain(text).is_empty() {
        true => Ok(text.to_owned()),
        false => Err("a domain has at most 100 lower-case letters, digits, '-' and '.'".to_owned()),
    }
}

pub async fn up(layout: &Layout, options: Options) -> Result<()> {
    let binaries = binaries(options.binaries.as_deref())?;
    backup::refuse_half_restored(layout)?;
    doctor::preflight(layout)?;
    let mut progress = Progress::new(8);
    let facts = progress.step("Checking the machine", async { machine::check(&binaries) }).await?;
    duplicate::check(layout, options.moved).await?;
    let taken_up =
        async { Ok((crate::files::lock(&layout.configuration())?, configure(layout, &options, binaries, &facts)?)) };
    // Held to the end: of two that make one cluster, the second takes up what the first has made.
    let (_alone, cluster) = progress.step("Loading the cluster's configuration", taken_up).await?;
    crate::integrity::check(layout, &cluster)?;
    certs::check(layout, &cluster)?;
    superseded::unless(layout, &cluster, replace_programs(layout, &cluster, &facts)).await?;
    if !cluster.is_server() {
        work(layout, &cluster, &mut progress).await?;
        return upgrade::remember(layout, &cluster);
    }
    serve(layout, &cluster, &facts, &mut progress).await?;
    upgrade::remember(layout, &cluster)?;
    if cluster.is_trial {
        say!("\n{}\n\n    export KUBECONFIG={}\n", trial::NOTICE, layout.kubeconfig("admin").display());
        return Ok(());
    }
    if !cluster.ranges.is_default() {
        say!("\nPods have addresses in {}, and Services in {}.", cluster.ranges.pods, cluster.ranges.services);
    }
    if !cluster.networking.has(Part::Cni) {
        say!(
            "\nThe built-in pod network is off: a node is Ready once {} has a configuration.",
            networking::CNI_CONFIGURATIONS
        );
    }
    let (nodes, members) = (cluster.nodes, cluster.members);
    say!("\nThe cluster is up: {nodes} node(s), {members} store member(s) on this machine. Next:\n");
    next_commands(layout, &cluster)
}

/// Brings what runs already to the programs that are installed.
async fn replace_programs(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    upgrade::keep_old(layout, cluster, facts).await?;
    let outdated = upgrade::outdated(layout, cluster, facts);
    if !outdated.is_empty() {
        config::validate(cluster, layout, facts)?;
    }
    if supervisor::is_outdated(layout) {
        supervisor::end(layout).await;
    }
    if outdated.is_empty() {
        return Ok(());
    }
    if cluster.is_server() {
        issue(layout, cluster, facts)?;
    }
    network::ensure(cluster).await?;
    start(layout, cluster)?;
    upgrade::roll(layout, cluster, &outdated).await
}

/// Starts a server and what else runs on its machine, and returns when all of it is well. Takes six steps.
pub async fn serve(layout: &Layout, cluster: &Cluster, facts: &Facts, progress: &mut Progress) -> Result<()> {
    let started = rollout::guarded(layout, cluster, start_server(layout, cluster, facts, progress));
    let started = crate::damaged_store::explaining(layout, cluster, started);
    superseded::unless(layout, cluster, started).await?;
    if cluster.is_trial {
        return Ok(());
    }
    second_family::publish(&api::client(layout)?, cluster).await;
    crate::gateway::withdraw(&api::client(layout)?, cluster).await;
    node_metadata::apply(&api::client(layout)?, cluster).await;
    Ok(())
}

async fn start_server(layout: &Layout, cluster: &Cluster, facts: &Facts, progress: &mut Progress) -> Result<()> {
    progress.step("Issuing identities", async { issue(layout, cluster, facts) }).await?;
    progress.step("Preparing the network", network::ensure(cluster)).await?;
    if let Some(advice) = machine::firewall_advice(&firewall::networks(cluster)).filter(|_| !cluster.is_trial) {
        crate::output::show(&format!("\n{advice}\n"))?;
    }
    progress.step("Starting the processes", async { start(layout, cluster) }).await?;
    // One that joins has to be let in before its API server finds anything.
    progress.step("Waiting for the store's members", store::settle(layout, cluster, MEMBERS_LIMIT)).await?;
    let client = api::client(layout)?;
    let logs = layout.logs().display().to_string();
    progress.step("Waiting for the API server", api::wait_until_served(&client, SERVED_LIMIT, &logs)).await?;
    progress.step("Waiting for the nodes", wait_for_nodes(layout, cluster)).await
}

/// The processes first: a node that an agent with earlier settings has reported Ready says nothing.
async fn wait_for_nodes(layout: &Layout, cluster: &Cluster) -> Result<()> {
    rollout::wait_for_processes(layout, cluster).await?;
    if cluster.is_trial {
        return Ok(());
    }
    let logs = layout.logs().display().to_string();
    api::wait_until_ready(&api::client(layout)?, layout, cluster, READY_LIMIT, &logs).await
}

/// Starts a worker, and returns when its node is Ready.
pub async fn work(layout: &Layout, cluster: &Cluster, progress: &mut Progress) -> Result<()> {
    rollout::guarded(layout, cluster, start_worker(layout, cluster, progress)).await?;
    crate::gateway::withdraw(&api::client(layout)?, cluster).await;
    node_metadata::apply(&api::client(layout)?, cluster).await;
    say!("\nThis machine is the node {} of the cluster.\n", cluster.node_names()[0]);
    Ok(())
}

async fn start_worker(layout: &Layout, cluster: &Cluster, progress: &mut Progress) -> Result<()> {
    let names = cluster.node_names();
    let prepared = async {
        kubeconfig::write_for_components(layout, cluster, &servers::known(layout))?;
        containerd::write_configuration(layout, &names[0])?;
        network::ensure(cluster).await
    };
    progress.left(4);
    progress.step("Preparing the network", prepared).await?;
    progress.step("Starting the processes", async { start(layout, cluster) }).await?;
    let client = api::client(layout)?;
    let logs = layout.logs().display().to_string();
    progress.step("Reaching the API server", api::wait_until_served(&client, SERVED_LIMIT, &logs)).await?;
    progress.step("Waiting for the node", wait_for_nodes(layout, cluster)).await
}

/// How the person at the terminal goes on.
pub fn next_commands(layout: &Layout, cluster: &Cluster) -> Result<()> {
    match person::give(layout, cluster)? {
        Some(given) if given.is_default => {}
        Some(given) => say!("    export KUBECONFIG={}", given.file.display()),
        None => say!("    export KUBECONFIG={}", layout.kubeconfig("admin").display()),
    }
    say!("    kubectl create deployment test-nginx --image=nginx:alpine --replicas=3\n");
    Ok(())
}

/// Lets members of the store on other machines reach those on this one. What an earlier call left undone is taken up.
pub async fn open_store(layout: &Layout, cluster: &mut Cluster) -> Result<()> {
    let facts = machine::facts();
    // The supervisor gives such a process no new flags.
    if !cluster.open_store && upgrade::outdated(layout, cluster, &facts).iter().any(|process| process.is("raftstore")) {
        return Err(Error::new("the store runs another binary than the one that is installed")
            .hint("type `keelson upgrade` first"));
    }
    let address = plan::host_address(cluster, &facts);
    (cluster.open_store, cluster.address) = (true, Some(address));
    cluster.save(layout)?;
    issue(layout, cluster, &facts)?;
    start(layout, cluster)?;
    store::settle(layout, cluster, MEMBERS_LIMIT).await
}

/// The directory that was named, or that of this program.
pub fn binaries(named: Option<&Path>) -> Result<PathBuf> {
    let directory = match named {
        Some(directory) => directory.to_owned(),
        None => {
            let this = std::env::current_exe().map_err(|error| Error::tried("find the keelson binary", error))?;
            this.parent().map(Path::to_owned).unwrap_or_default()
        }
    };
    std::path::absolute(&directory).map_err(|error| Error::file("use", &directory, error))
}

/// The cluster that is there, or a new one by the options.
fn configure(layout: &Layout, options: &Options, binaries: PathBuf, facts: &Facts) -> Result<Cluster> {
    Mark::Joining.refuse(layout)?;
    Mark::Removed.refuse(layout)?;
    let mut existing = Cluster::load(layout)?;
    crate::integrity::refuse_store_without_settings(layout)?;
    existing.iter_mut().try_for_each(|cluster| store::begin_incarnation(layout, cluster))?;
    // Held until the cluster's file is written.
    let reserved = slot::reserve(layout.root(), existing.as_ref().map(|cluster| cluster.slot))?;
    let ranges_before = existing.as_ref().map(|cluster| cluster.ranges);
    let mut cluster = match existing {
        Some(cluster) => {
            store::records::refuse_unrecorded_loss(layout, &cluster)?;
            take_up(cluster, options)?
        }
        None => {
            store::records::prepare(layout)?;
            let slot = reserved.slot;
            let nodes = options.nodes.unwrap_or(1);
            let by_default = if slot == 0 && nodes == 1 { Network::Host } else { Network::Namespaces };
            let network = options.network.unwrap_or(by_default);
            if network == Network::Host && nodes > 1 {
                return Err(Error::new("a machine can be only one node")
                    .hint("leave --network=host out to put each node into a namespace"));
            }
            let mut cluster = Cluster::new(slot, network, nodes, options.members.unwrap_or(1), binaries.clone());
            let (routes, families) = (machine::routes()?, options.addresses.families());
            cluster.ranges = options.ranges.choose(&routes, families, nodes, network == Network::Namespaces)?;
            cluster.cluster_dns = options.ranges.cluster_dns;
            cluster.node_name = options.node_name.clone().filter(|name| name != "node-1");
            cluster.cluster_domain = options.cluster_domain.clone();
            cluster
        }
    };
    if cluster.node_name.is_some() && (cluster.nodes > 1 || cluster.members > 1) {
        return Err(Error::new("a machine with a --node-name has one node and one store member")
            .hint("leave --nodes and --members out"));
    }
    cluster.binaries = binaries;
    options.networking.give(&mut cluster.networking, supervisor::is_running(layout))?;
    options.addresses.refuse_ranges(&cluster.ranges, ranges_before)?;
    options.addresses.give(layout, &mut cluster)?;
    options.flags.give(&mut cluster, layout, facts)?;
    permissions::restrict(layout, &cluster)?;
    cluster.save(layout)?;
    duplicate::note_hardware(layout);
    drop(reserved);
    Ok(cluster)
}

/// What may change about a cluster that exists: it may gain nodes, members of the store and a second IP family.
fn take_up(mut cluster: Cluster, options: &Options) -> Result<Cluster> {
    if let Some(member) = &cluster.recovering {
        return Err(Error::new("a recovery of the store was cut short")
            .hint(format!("finish it: keelson store recover --member={member} (with the flags that it had)")));
    }
    if options.members.is_some() || options.nodes.is_some() {
        trial::refuse(&cluster)?;
    }
    if cluster.joined.is_some() && (options.members.is_some() || options.nodes.is_some()) {
        return Err(Error::new("this machine has joined a cluster").hint("leave --nodes and --members out"));
    }
    match options.members {
        Some(members) if members < cluster.members => {
            return Err(Error::new(format!("this cluster's store has {} members", cluster.members))
                .hint("leave --members out: members are not taken away by `up`"));
        }
        Some(members) if members > cluster.members => {
            cluster.founders = Some(cluster.founding_members());
            cluster.members = members;
        }
        _ => {}
    }
    if options.network.is_some_and(|network| network != cluster.network) {
        return Err(Error::new("the network of a cluster cannot change").hint("leave --network out"));
    }
    let mut ranges = cluster.ranges;
    if options.ranges.add_a_family(&ranges) {
        ranges = options.ranges.extend(
            &ranges,
            &machine::routes()?,
            cluster.nodes,
            cluster.network == Network::Namespaces,
        )?;
    }
    options.ranges.refuse_change(&ranges, cluster.dns_address())?;
    // A worker's supervisor passes on what the servers say. One configuration file may serve all machines, so this is no error.
    if cluster.is_server() || std::env::var_os(config::STORED_SETTINGS).is_some() {
        cluster.ranges = ranges;
    } else if ranges != cluster.ranges {
        say!("\nA worker gets its second ranges from the servers, once one of them has been given them.");
    }
    cluster.ranges.has_room_for(options.nodes.unwrap_or(1))?;
    if let Some(own) =
        cluster.node_names().first().filter(|own| options.node_name.as_ref().is_some_and(|name| name != *own))
    {
        return Err(
            Error::new(format!("this machine is the node {own}, and keeps its name")).hint("leave node-name out")
        );
    }
    if options.cluster_domain.as_ref().is_some_and(|domain| domain != cluster.domain()) {
        return Err(Error::new(format!("this cluster's names end in {}", cluster.domain()))
            .hint("leave --cluster-domain out: every pod has that domain in its resolv.conf"));
    }
    match options.nodes {
        Some(nodes) if nodes != cluster.nodes && cluster.network == Network::Host => {
            Err(Error::new("this cluster's one node is the machine itself")
                .hint("leave --nodes out, or use another --root"))
        }
        Some(nodes) if nodes < cluster.nodes => {
            Err(Error::new(format!("this cluster has {} nodes; nodes are not taken away by `up`", cluster.nodes))
                .hint("leave --nodes out"))
        }
        Some(nodes) => {
            cluster.nodes = nodes;
            Ok(cluster)
        }
        None => Ok(cluster),
    }
}

fn issue(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    crate::keys::ensure(layout, cluster)?;
    backup::enable_local_if_new(layout, cluster)?;
    pki::ensure(layout, cluster, &plan::host_addresses(cluster, facts))?;
    let ports = cluster.ports();
    let local = IpAddr::from([127, 0, 0, 1]);
    kubeconfig::write(layout, "admin", &format!("https://{local}:{}", ports.api), true)?;
    kubeconfig::write(layout, "operator", &format!("https://{local}:{}", ports.api_grpc), false)?;
    kubeconfig::write_for_components(layout, cluster, &servers::known(layout))?;
    for node in cluster.node_names() {
        containerd::write_configuration(layout, &node)?;
    }
    Ok(())
}

pub fn start(layout: &Layout, cluster: &Cluster) -> Result<()> {
    install_plugins(layout, &cluster.binaries)?;
    permissions::restrict(layout, cluster)?;
    supervisor::start(layout)
}

/// Puts the CNI plugin where the node agents look for it, under each of its names.
fn install_plugins(layout: &Layout, binaries: &Path) -> Result<()> {
    let directory = layout.state().join("cni/bin");
    let program = crate::layout::program(binaries, "cni-bridge");
    let content = std::fs::read(&program).map_err(|error| Error::file("read", &program, error))?;
    crate::files::write(&directory.join("cni-bridge"), &content, 0o755)?;
    for name in PLUGINS {
        let link = directory.join(name);
        // An agent may be about to call it.
        if link.read_link().is_ok_and(|target| target == Path::new("cni-bridge")) {
            continue;
        }
        crate::files::remove(&link)?;
        std::os::unix::fs::symlink("cni-bridge", &link).map_err(|error| Error::file("create", &link, error))?;
    }
    Ok(())
}
