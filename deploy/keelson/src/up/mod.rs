//! `keelson up`: from nothing, or from what was there before, to a cluster whose nodes are Ready.

mod options;
pub mod restart;
mod rollout;
mod waiting;
pub mod witness;

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use keelson_backup::{restore, trial};
use keelson_config::node_metadata;
use keelson_fleet::defaults;
use keelson_machine::cluster::{Cluster, Layout, Mark, Part, networking, servers};
use keelson_machine::host::{binaries, network};
use keelson_machine::pki::kubeconfig;
use keelson_machine::plan::{Facts, containerd};
use keelson_machine::processes::{Child, Record, supervisor};
use keelson_machine::{api, cluster, files, host, pki, plan};
use keelson_membership::certs::renewal;
use keelson_membership::{duplicate, keys};
use keelson_supervisor::daemon::{encryption, pod_traffic, second_family};
use keelson_supervisor::hangs;
use keelson_terminal::{Error, Progress, Result, say};
pub use options::Options;
use options::configure;

use crate::installation::{integrity, permissions, person};
use crate::status::{self, damaged_store};
use crate::{doctor, down, store, upgrade, wireguard};

/// The names under which configurations ask for the CNI plugin.
const PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
const MEMBERS_LIMIT: Duration = Duration::from_secs(120);
/// The number of steps that [`serve`] shows.
pub const SERVER_STEPS: u32 = 6;
/// The number of steps that [`work`] shows.
pub const WORKER_STEPS: u32 = 4;

pub async fn up(layout: &Layout, options: Options) -> Result<()> {
    let binaries = binaries(options.binaries.as_deref())?;
    upgrade::require_adjacent(layout)?;
    restore::refuse_half_restored(layout)?;
    Mark::Importing.refuse(layout)?;
    if let Ok(Some(cluster)) = Cluster::load(layout)
        && !supervisor::is_running(layout)
    {
        // The power may have failed while the machine was stopping after its removal.
        down::erase_keys(layout, &cluster).await?;
    }
    let is_witness = matches!(Cluster::load(layout), Ok(Some(cluster)) if cluster.is_witness);
    doctor::preflight(layout, is_witness)?;
    let is_worker = matches!(Cluster::load(layout), Ok(Some(cluster)) if !cluster.is_server());
    let steps = if is_witness {
        witness::STEPS
    } else if is_worker {
        WORKER_STEPS
    } else {
        SERVER_STEPS
    };
    let mut progress = Progress::new(2 + steps);
    let check = if is_witness {
        host::check_witness
    } else {
        host::check
    };
    let facts = progress
        .step("Checking the machine", async { check(&binaries) })
        .await?;
    // A supervisor that hangs may hold locks which the next steps need.
    if hangs::is_supervisor_silent(layout).await {
        supervisor::end(layout).await;
    }
    duplicate::check(layout, options.moved).await?;
    if let Some(enable) = options.networking.asked_encryption() {
        wireguard::check_switch(layout, enable).await?;
    }
    let taken_up = async {
        Ok((
            files::lock(&layout.configuration())?,
            configure(layout, &options, binaries, &facts)?,
        ))
    };
    // Held to the end: of two that make one cluster, the second takes up what the first has made.
    let (_alone, cluster) = progress
        .step("Loading the cluster's configuration", taken_up)
        .await?;
    integrity::check(layout, &cluster)?;
    renewal::check(layout, &cluster)?;
    waiting::unless_superseded(layout, &cluster, replace_binaries(layout, &cluster, &facts))
        .await?;
    if cluster.is_witness {
        witness::start(layout, &cluster, &mut progress).await?;
        return upgrade::remember(layout, &cluster);
    }
    if !cluster.is_server() {
        work(layout, &cluster, &mut progress).await?;
        return upgrade::remember(layout, &cluster);
    }
    serve(layout, &cluster, &facts, &mut progress).await?;
    upgrade::remember(layout, &cluster)?;
    if cluster.is_trial {
        say!(
            "\n{}\n\n    export KUBECONFIG={}\n",
            trial::NOTICE,
            layout.kubeconfig("admin").display()
        );
        return Ok(());
    }
    if !cluster.ranges.is_default() {
        say!(
            "\nPods have addresses in {}, and Services in {}.",
            cluster.ranges.pods,
            cluster.ranges.services
        );
    }
    if !cluster.networking.has(Part::Cni) {
        say!(
            "\nThe built-in pod network is off: a node is Ready once {} has a configuration.",
            networking::CNI_CONFIGURATIONS
        );
    }
    let (nodes, members) = (cluster.nodes, cluster.members);
    say!(
        "\nThe cluster is up: {nodes} node(s), {members} store member(s) on this machine. Next:\n"
    );
    next_commands(layout, &cluster)
}

/// Creates or takes up a cluster, and starts its store and nothing else, so that an import can fill
/// that. [`up`] starts the rest.
pub async fn start_store_alone(layout: &Layout, options: &Options) -> Result<Cluster> {
    let (facts, _alone) = (host::facts(), files::lock(&layout.configuration())?);
    let cluster = configure(layout, options, binaries(None)?, &facts)?;
    issue(layout, &cluster, &facts)?;
    for member in plan::named(&plan::processes(&cluster, layout, &facts), "raftstore")? {
        if Record::of_running(layout, &member.name).is_none() {
            Child::start(layout, member, 0, None)?;
        }
    }
    store::settle(layout, &cluster, MEMBERS_LIMIT)
        .await
        .map(|()| cluster)
}

/// Brings what runs already to the binaries that are installed.
async fn replace_binaries(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    upgrade::keep_old(layout, cluster, facts).await?;
    let outdated = upgrade::outdated(layout, cluster, facts);
    if !outdated.is_empty() {
        keelson_config::validate(cluster, layout, facts)?;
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

/// Starts a server and what else runs on its machine, and returns when all of it is well.
pub async fn serve(
    layout: &Layout,
    cluster: &Cluster,
    facts: &Facts,
    progress: &mut Progress,
) -> Result<()> {
    let started = rollout::guarded(
        layout,
        cluster,
        start_server(layout, cluster, facts, progress),
    );
    let started = damaged_store::explaining(layout, cluster, started);
    waiting::unless_superseded(layout, cluster, started).await?;
    if cluster.is_trial {
        return Ok(());
    }
    second_family::publish(&api::client(layout)?, cluster).await;
    node_metadata::apply(&api::client(layout)?, cluster).await;
    waiting::mention_uninitialized(cluster, &api::client(layout)?).await;
    defaults::wake(layout, cluster).await?;
    wireguard::share_setting(layout, cluster).await
}

async fn start_server(
    layout: &Layout,
    cluster: &Cluster,
    facts: &Facts,
    progress: &mut Progress,
) -> Result<()> {
    progress
        .step("Issuing identities", async {
            issue(layout, cluster, facts)
        })
        .await?;
    progress
        .step("Preparing the network", network::ensure(cluster))
        .await?;
    warn_of_firewalls(cluster);
    progress
        .step("Starting the processes", async { start(layout, cluster) })
        .await?;
    // One that joins has to be let in before its API server finds anything.
    let settled = async {
        store::settle(layout, cluster, MEMBERS_LIMIT).await?;
        waiting::wait_for_revocations(layout, cluster).await
    };
    progress
        .step("Waiting for the store's members", settled)
        .await?;
    let client = api::client(layout)?;
    progress
        .step(
            "Waiting for the API server",
            waiting::wait_until_served(layout, &client),
        )
        .await?;
    progress
        .step("Waiting for the nodes", wait_for_nodes(layout, cluster))
        .await
}

fn warn_of_firewalls(cluster: &Cluster) {
    for problem in pod_traffic::problems(cluster) {
        say!("\nWarning: {problem}\n");
    }
}

/// The processes first: a node that an agent with earlier settings has reported Ready says nothing.
async fn wait_for_nodes(layout: &Layout, cluster: &Cluster) -> Result<()> {
    rollout::wait_for_processes(layout, cluster).await?;
    if cluster.is_trial {
        return Ok(());
    }
    waiting::wait_until_ready(layout, cluster, &api::client(layout)?).await
}

/// Starts a worker, and returns when its node is Ready.
pub async fn work(layout: &Layout, cluster: &Cluster, progress: &mut Progress) -> Result<()> {
    rollout::guarded(layout, cluster, start_worker(layout, cluster, progress)).await?;
    node_metadata::apply(&api::client(layout)?, cluster).await;
    waiting::mention_uninitialized(cluster, &api::client(layout)?).await;
    wireguard::share_setting(layout, cluster).await?;
    if let Some(address) = cluster.address.filter(|_| cluster.is_behind_nat()) {
        say!(
            "\nThis machine is behind NAT. Other nodes reach it at {address}, through the encrypted network."
        );
    }
    say!(
        "\nThis machine is the node {} of the cluster.\n",
        cluster.node_names()[0]
    );
    Ok(())
}

async fn start_worker(layout: &Layout, cluster: &Cluster, progress: &mut Progress) -> Result<()> {
    let names = cluster.node_names();
    let prepared = async {
        kubeconfig::write_for_components(layout, cluster, &servers::known(layout))?;
        containerd::write_configuration(layout, &names[0])?;
        network::ensure(cluster).await
    };
    progress.step("Preparing the network", prepared).await?;
    warn_of_firewalls(cluster);
    progress
        .step("Starting the processes", async { start(layout, cluster) })
        .await?;
    let client = api::client(layout)?;
    let reached = progress
        .step(
            "Reaching the API server",
            waiting::wait_until_served(layout, &client),
        )
        .await;
    reached.map_err(|error| {
        if cluster.is_autonomous() {
            error.quoting(status::OFFLINE_NOTE)
        } else {
            error
        }
    })?;
    progress
        .step("Waiting for the node", wait_for_nodes(layout, cluster))
        .await
}

/// How the person at the terminal goes on.
pub fn next_commands(layout: &Layout, cluster: &Cluster) -> Result<()> {
    match person::give(layout, cluster)? {
        Some(given) if given.is_default => {}
        Some(given) => say!("    export KUBECONFIG={}", given.file.display()),
        None => say!(
            "    export KUBECONFIG={}",
            layout.kubeconfig("admin").display()
        ),
    }
    say!("    kubectl create deployment test-nginx --image=nginx:alpine --replicas=3\n");
    Ok(())
}

/// Lets members of the store on other machines reach those on this one. What an earlier call left
/// undone is taken up.
pub async fn open_store(layout: &Layout, cluster: &mut Cluster) -> Result<()> {
    let facts = host::facts();
    // The supervisor gives such a process no new flags.
    if !cluster.open_store
        && upgrade::outdated(layout, cluster, &facts)
            .iter()
            .any(|process| process.is("raftstore"))
    {
        return Err(
            Error::new("the store runs another binary than the one that is installed")
                .hint("type `keelson upgrade` first"),
        );
    }
    let address = plan::host_address(cluster, &facts);
    (cluster.open_store, cluster.address) = (true, Some(address));
    cluster.save(layout)?;
    issue(layout, cluster, &facts)?;
    start(layout, cluster)?;
    store::settle(layout, cluster, MEMBERS_LIMIT).await
}

/// Encrypts the network of a cluster that is about to get its second machine, unless somebody has
/// chosen otherwise. A cluster that has other nodes already is left to [`defaults`]. Call it with
/// the configuration locked.
pub async fn encrypt_network_if_alone(layout: &Layout, cluster: &mut Cluster) -> Result<()> {
    if !defaults::is_network_undecided(layout, cluster) {
        return Ok(());
    }
    let client = api::client(layout)?;
    if !defaults::other_nodes(cluster, &api::nodes(&client).await?).is_empty() {
        return defaults::wake(layout, cluster).await;
    }
    // The supervisor gives such a process no new flags.
    if upgrade::outdated(layout, cluster, &host::facts())
        .iter()
        .any(|process| process.is("nodeagent"))
    {
        return Err(Error::new(
            "the node agent runs another binary than the one that is installed",
        )
        .hint("type `keelson upgrade` first"));
    }
    host::wireguard::check_support(layout, cluster).await?;
    cluster.networking.choose_encryption(true);
    cluster.save(layout)?;
    start(layout, cluster)?;
    rollout::wait_for_processes(layout, cluster).await?;
    encryption::publish(
        &client,
        cluster.networking.encryption.expect("it was just chosen"),
    )
    .await
    .map(drop)
}

fn issue(layout: &Layout, cluster: &Cluster, facts: &Facts) -> Result<()> {
    keys::ensure(layout, cluster)?;
    pki::ensure(layout, cluster, &plan::host_addresses(cluster, facts))?;
    let ports = cluster.ports();
    let local = IpAddr::from([127, 0, 0, 1]);
    kubeconfig::write(
        layout,
        "admin",
        &format!("https://{local}:{}", ports.api),
        true,
    )?;
    kubeconfig::write(
        layout,
        "operator",
        &format!("https://{local}:{}", ports.api_grpc),
        false,
    )?;
    kubeconfig::write_for_components(layout, cluster, &servers::known(layout))?;
    for node in cluster.node_names() {
        containerd::write_configuration(layout, &node)?;
    }
    Ok(())
}

pub fn start(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if !cluster.is_witness {
        install_plugins(layout, &cluster.binaries)?;
    }
    permissions::restrict(layout, cluster)?;
    supervisor::start(layout)
}

/// Puts the CNI plugin where the node agents look for it, under each of its names.
fn install_plugins(layout: &Layout, binaries: &Path) -> Result<()> {
    let directory = layout.state().join("cni/bin");
    let binary = cluster::binary(binaries, "cni-bridge");
    let content = files::read(&binary)?;
    files::write(&directory.join("cni-bridge"), &content, 0o755)?;
    for name in PLUGINS {
        let link = directory.join(name);
        // An agent may be about to call it.
        if link
            .read_link()
            .is_ok_and(|target| target == Path::new("cni-bridge"))
        {
            continue;
        }
        files::remove(&link)?;
        std::os::unix::fs::symlink("cni-bridge", &link)
            .map_err(|error| Error::file("create", &link, error))?;
    }
    Ok(())
}
