//! `keelson up`: from nothing, or from what was there before, to a cluster whose nodes are Ready.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keelson_objects::names;

use crate::cluster::{Cluster, Network};
use crate::error::{Error, Result};
use crate::flags::ComponentFlags;
use crate::layout::Layout;
use crate::output::say;
use crate::plan::Facts;
use crate::progress::Progress;
use crate::standing::Mark;
use crate::{
    api, backup, certs, containerd, firewall, kubeconfig, machine, network, permissions, person, pki, plan, servers,
    slot, store, supervisor, upgrade,
};

/// The names under which configurations ask for the CNI plugin.
const PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
pub const SERVED_LIMIT: Duration = Duration::from_secs(60);
pub const READY_LIMIT: Duration = Duration::from_secs(120);
const MEMBERS_LIMIT: Duration = Duration::from_secs(120);

#[derive(Args, Default)]
pub struct Options {
    /// Nodes on this machine; with more than one, each has its own network namespace, containerd and agent [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=100))]
    nodes: Option<u8>,

    /// Members of the Raft store: 1, 3 or 5; a cluster that exists may gain some [default: 1]
    #[arg(long, value_name = "M", value_parser = odd_members)]
    members: Option<u8>,

    /// How nodes stand in the network [default: host for the one node of the machine's first cluster, else namespaces]
    #[arg(long, value_enum)]
    network: Option<Network>,

    /// Address at which pods ask for names, in the Services' range 10.96.0.0/16 [default: 10.96.0.10]
    #[arg(long, value_name = "ADDRESS", value_parser = dns_address)]
    cluster_dns: Option<Ipv4Addr>,

    /// The domain of the names of Services [default: cluster.local]
    #[arg(long, value_name = "DOMAIN", value_parser = domain)]
    cluster_domain: Option<String>,

    #[command(flatten)]
    addresses: machine::Addresses,

    #[command(flatten)]
    flags: ComponentFlags,

    /// Directory of the component binaries [default: where keelson itself lies]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

impl Options {
    /// Nothing but the programs is to change.
    pub fn of_programs(binaries: Option<PathBuf>) -> Self {
        Self { binaries, ..Self::default() }
    }
}

fn odd_members(text: &str) -> std::result::Result<u8, String> {
    match text.parse() {
        Ok(members @ (1 | 3 | 5)) => Ok(members),
        _ => Err("a store has 1, 3 or 5 members: an even number survives no more failures than the odd one below it"
            .to_owned()),
    }
}

fn dns_address(text: &str) -> std::result::Result<Ipv4Addr, String> {
    let address: Ipv4Addr = text.parse().map_err(|_| "write an IPv4 address".to_owned())?;
    match address.octets() {
        [10, 96, 0, 0 | 1] | [10, 96, 255, 255] => Err("this address has another use".to_owned()),
        [10, 96, ..] => Ok(address),
        _ => Err("it lies outside of 10.96.0.0/16, where Services have their addresses".to_owned()),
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
    crate::room::warn(layout);
    let mut progress = Progress::new(8);
    let facts = progress.step("Checking the machine", async { machine::check(&binaries) }).await?;
    let taken_up =
        async { Ok((crate::files::lock(&layout.configuration())?, configure(layout, &options, binaries, &facts)?)) };
    // Held to the end: of two that make one cluster, the second takes up what the first has made.
    let (_alone, cluster) = progress.step("Taking up the cluster's configuration", taken_up).await?;
    certs::check(layout, &cluster)?;
    replace_programs(layout, &cluster, &facts).await?;
    if !cluster.is_server() {
        work(layout, &cluster, &mut progress).await?;
        return upgrade::remember(layout, &cluster);
    }
    serve(layout, &cluster, &facts, &mut progress).await?;
    upgrade::remember(layout, &cluster)?;
    say!("\nThe cluster is up: {} node(s), {} store member(s). Next:\n", cluster.nodes, cluster.members);
    next_commands(layout, &cluster)
}

/// Brings what runs already to the programs that are installed.
async fn replace_programs(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    upgrade::keep_old(layout, cluster, facts).await?;
    let outdated = upgrade::outdated(layout, cluster, facts);
    if !outdated.is_empty() {
        crate::flags::check(cluster, layout, facts)?;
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
    progress.step("Issuing identities", async { issue(layout, cluster, facts) }).await?;
    progress.step("Preparing the network", network::ensure(cluster)).await?;
    if let Some(advice) = machine::firewall_advice(&firewall::networks(cluster)) {
        crate::output::show(&format!("\n{advice}\n"))?;
    }
    progress.step("Starting the processes", async { start(layout, cluster) }).await?;
    // One that joins has to be let in before its API server finds anything.
    progress.step("Waiting for the store's members", store::settle(layout, cluster, MEMBERS_LIMIT)).await?;
    let client = api::client(layout)?;
    let logs = layout.logs().display().to_string();
    progress.step("Waiting for the API server", api::wait_until_served(&client, SERVED_LIMIT, &logs)).await?;
    let names = cluster.node_names();
    let ready = api::wait_until_ready(&client, layout, &names, READY_LIMIT, &logs);
    progress.step("Waiting for the nodes", ready).await
}

/// Starts a worker, and returns when its node is Ready.
pub async fn work(layout: &Layout, cluster: &Cluster, progress: &mut Progress) -> Result<()> {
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
    progress.step("Waiting for the node", api::wait_until_ready(&client, layout, &names, READY_LIMIT, &logs)).await?;
    say!("\nThis machine is the node {} of the cluster.\n", names[0]);
    Ok(())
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
        return Err(Error::new("the store runs another program than is installed").hint("type `keelson upgrade` first"));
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
    let existing = Cluster::load(layout)?;
    // Held until the cluster's file is written.
    let reserved = slot::reserve(layout.root(), existing.as_ref().map(|cluster| cluster.slot))?;
    let mut cluster = match existing {
        Some(cluster) => take_up(cluster, options)?,
        None => {
            let slot = reserved.slot;
            let nodes = options.nodes.unwrap_or(1);
            let by_default = if slot == 0 && nodes == 1 { Network::Host } else { Network::Namespaces };
            let network = options.network.unwrap_or(by_default);
            if network == Network::Host && nodes > 1 {
                return Err(Error::new("a machine can be only one node")
                    .hint("leave --network=host out to put each node into a namespace"));
            }
            let mut cluster = Cluster::new(slot, network, nodes, options.members.unwrap_or(1), binaries.clone());
            cluster.cluster_dns = options.cluster_dns;
            cluster.cluster_domain = options.cluster_domain.clone();
            cluster
        }
    };
    cluster.binaries = binaries;
    options.addresses.give(layout, &mut cluster)?;
    options.flags.give(&mut cluster, layout, facts)?;
    permissions::restrict(layout, &cluster)?;
    cluster.save(layout)?;
    drop(reserved);
    Ok(cluster)
}

/// What may change about a cluster that exists: it may gain nodes and members of the store.
fn take_up(mut cluster: Cluster, options: &Options) -> Result<Cluster> {
    if let Some(member) = &cluster.recovering {
        return Err(Error::new("a recovery of the store was cut short")
            .hint(format!("finish it: keelson store recover --member={member} (with the flags that it had)")));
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
    if options.cluster_dns.is_some_and(|address| address != cluster.dns_address()) {
        return Err(Error::new(format!("this cluster's DNS answers at {}", cluster.dns_address()))
            .hint("leave --cluster-dns out: every pod has that address in its resolv.conf"));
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
    pki::ensure(layout, cluster, &[plan::host_address(cluster, facts)])?;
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
