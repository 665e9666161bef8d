//! Puts the agent together and runs it until the process stops.

mod error;
mod loops;
mod published;
mod settings;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

pub use error::Error;
use keelson_client::Client;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_process::identity::TlsFiles;
use keelson_process::{Process, version};
use loops::Loops;
use nodeagent_host::machine::pressure::Pressure;
use nodeagent_host::machine::standard_paths::{StandardPaths, show_kubelet_process};
use nodeagent_host::private_directory;
use nodeagent_pods::context::{Context, NodeFacts, Parts};
use nodeagent_pods::policy_gate::PolicyGate;
use nodeagent_pods::probes::tally::Tally;
use nodeagent_pods::references::References;
use nodeagent_pods::wireguard::WireGuard;
use nodeagent_resources::csi::Csi;
use nodeagent_resources::volumes::directories::Directories;
use nodeagent_resources::volumes::provision::Provision;
use nodeagent_resources::volumes::tokens::Tokens;
use nodeagent_runtime::Runtime;
use nodeagent_volume_manager::moves::Uplink;
use nodeagent_volume_manager::standby::last_update;
use settings::{Budget, runtime_options};
use tokio::sync::{Semaphore, watch};

use crate::node::cni_config;
use crate::options::Options;

/// This many sandboxes and containers are created at once, which keeps containerd busy without
/// overloading it.
const PARALLEL_STARTS: usize = 10;
/// This many pod statuses are sent to the API server at once.
const PARALLEL_REPORTS: usize = 16;
/// How long the agent waits for containerd at its start.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the agent until the shutdown. With `--end-pods` or `--update-standbys`, it does only that
/// and returns.
pub(crate) async fn run(mut options: Options, process: Process) -> Result<(), Error> {
    let abandoned = nodeagent_volume_manager::backups::Abandoned::resume_pods(&options.runtime_dir);
    let registered = process.health.check("node-registered");
    if options.healthz_port != 0 {
        let address = SocketAddr::new(options.healthz_bind_address, options.healthz_port);
        process
            .health
            .serve(address, None, process.shutdown.clone())
            .await?;
    }
    nodeagent_host::metrics::watch_certificates(
        &process.metrics,
        &options.kubeconfig,
        &options.tls_cert_file,
    );
    private_directory::ensure(&options.root_dir)?;
    let reserved_cpus = settings::reserve_cpus(&mut options).map_err(Error::Options)?;
    let budget = Budget::read(&mut options)?;
    let facts = settings::node_facts(&options, &budget)?;

    let client = Client::from_kubeconfig(
        &options.kubeconfig,
        concat!("nodeagent/", version::number!()),
    )?;
    if let Some(at_most) = options.end_pods {
        let runtime = Runtime::connect(runtime_options(&options)?, facts.ips[0]).await?;
        let ended =
            nodeagent_pods::farewell::end_all(&runtime, &client, &facts.root_dir, at_most).await;
        return ended.map_err(|source| Error::Part {
            part: "the end of the pods",
            source,
        });
    }
    if options.update_standbys {
        return update_standbys(&options, &budget, &facts, &client).await;
    }
    settings::check_autonomy(&options)?;
    nodeagent_host::machine::inotify::raise_limit();
    let client = client.with_offline_cache(
        options.offline_cache_dir.as_deref(),
        &facts.name,
        &process.shutdown,
    );
    share_resolv_conf(&options)?;
    let Some(runtime) = connect(&options, facts.ips[0], &process).await? else {
        return Ok(());
    };
    let runtime_version = runtime.version().await?;
    keelson_process::spawn(abandoned.run_post_hooks(runtime.clone()));
    clean_up_after_earlier_agent(&options, &facts, &runtime).await?;
    let standard_paths = (!options.standard_paths_root.is_empty()).then(|| StandardPaths {
        root: options.standard_paths_root.clone().into(),
        runtime_dir: options.runtime_dir.clone(),
    });
    let _kubelet_process = standard_paths
        .as_ref()
        .and_then(|paths| take_standard_paths(paths, &options, &runtime));
    let cri_sockets = standard_paths
        .map(|paths| paths.socket_names())
        .unwrap_or_default();

    let description = settings::describe_node(&options, &budget, &facts, &runtime_version)?;
    let pressure = watch::Sender::default();
    let cpus =
        nodeagent_resources::cpus::Manager::start(&options.runtime_dir, reserved_cpus, &runtime)
            .map_err(Error::Options)?;
    let mut context = create_context(
        &options,
        facts,
        &process,
        client,
        runtime,
        pressure.subscribe(),
    )?;
    context.cpus = Arc::new(cpus);
    Box::pin(Loops::new(options, budget, context).run(
        description,
        registered,
        pressure,
        cri_sockets,
    ))
    .await
}

async fn update_standbys(
    options: &Options,
    budget: &Budget,
    facts: &NodeFacts,
    client: &Client,
) -> Result<(), Error> {
    let provision = Provision::default();
    if let Some(threshold) = budget.thresholds.disk_available {
        provision.disk_threshold.get_or_init(|| threshold);
    }
    let pool = provision
        .images(&Directories::new(&facts.root_dir, &facts.name))
        .pool;
    let identity = TlsFiles::new(
        &options.client_ca_file,
        &options.tls_cert_file,
        &options.tls_private_key_file,
    );
    let uplink = Uplink::new(identity, options.volume_move_rate.value().unsigned_abs());
    let sent = last_update::send_all(client, &facts.name, &pool, &uplink).await;
    sent.map_err(|source| Error::Part {
        part: "the last update of the standbys",
        source,
    })
}

/// Removes what a crash or a reset of containerd has left behind. Call it before any pod is
/// started.
async fn clean_up_after_earlier_agent(
    options: &Options,
    facts: &NodeFacts,
    runtime: &Runtime,
) -> Result<(), Error> {
    runtime.damage().take_runtime_reset(&facts.root_dir);
    cni_config::discard_if_damaged(&options.cni_conf_dir)?;
    // Nothing is being made yet: what no sandbox claims was left by an agent that died.
    if let Err(error) = runtime
        .collect_garbage(&nodeagent_pods::cgroups::of_all(&facts.cgroup_root))
        .await
    {
        tracing::warn!(%error, "cannot remove all that an agent before this one has left");
    }
    Ok(())
}

/// Creates the clients, caches and limits that all pods' actors share.
fn create_context(
    options: &Options,
    facts: NodeFacts,
    process: &Process,
    client: Client,
    runtime: Runtime,
    pressure: watch::Receiver<Pressure>,
) -> Result<Context, Error> {
    let shutdown = &process.shutdown;
    let recorder = EventRecorder::new(&client, "kubelet", &facts.name, shutdown);
    let tokens = Tokens::new(client.clone());
    let mut context = Context::new(Parts {
        tasks: tokio::runtime::Handle::current(),
        csi: Arc::new(Csi::new(
            client.clone(),
            recorder.clone(),
            tokens.clone(),
            &facts.root_dir,
            &facts.name,
        )?),
        shutting_down: false.into(),
        recorder,
        references: References::new(client.clone(), shutdown.clone()),
        tokens,
        services: Informer::start(&client, InformerOptions::default(), shutdown),
        policy_gate: PolicyGate::new(&options.runtime_dir).watching(&client, shutdown),
        probes: Tally::default(),
        node: facts,
        pressure,
        starts: Semaphore::new(PARALLEL_STARTS),
        reports: Semaphore::new(PARALLEL_REPORTS),
        process: process.clone(),
        client,
        runtime,
    });
    context.pause_containers = options.pause_containers;
    context.default_runtime.clone_from(&options.default_runtime);
    context.swap_for_pods = settings::swap_for_pods(options, &context.runtime);
    context.max_pod_mtu = options.pod_mtu;
    context.wireguard = options
        .wireguard
        .then(|| Arc::new(WireGuard::new(&options.runtime_dir)));
    context.cloud = options.cloud.clone().into();
    Ok(context)
}

/// Makes the agent's directories appear where add-ons expect the kubelet's, and returns a process
/// that stands in for the kubelet. Pods run without any of this, so a failure is only a warning.
fn take_standard_paths(
    paths: &StandardPaths,
    options: &Options,
    runtime: &Runtime,
) -> Option<tokio::process::Child> {
    if let Err(error) = runtime.publish_network_namespaces() {
        tracing::warn!(%error, "add-ons will not find the pods' network namespaces");
    }
    if !paths.bind_directories(&options.root_dir, &options.cni_conf_dir) {
        return None;
    }
    let started = show_kubelet_process(
        nodeagent_host::helpers::PAUSE,
        &options.root_dir.join("runtime/bin"),
    );
    started
        .inspect_err(
            |error| tracing::warn!(%error, "Longhorn will not find the kubelet's directory"),
        )
        .ok()
}

/// Tells the cluster DNS, which runs in the proxy, whom to ask for names outside the cluster.
/// Upstream's CoreDNS learns that from the kubelet's `--resolv-conf` too.
fn share_resolv_conf(options: &Options) -> std::io::Result<()> {
    let directory = options.runtime_dir.join("proxy");
    std::fs::create_dir_all(&directory)?;
    let fresh = directory.join("resolv.conf.new");
    nodeagent_host::untrusted::remove_tree(&fresh)?;
    std::os::unix::fs::symlink(
        std::path::absolute(&options.resolv_conf).unwrap_or_else(|_| "/dev/null".into()),
        &fresh,
    )?;
    keelson_files::Volatile.rename(&fresh, &directory.join("resolv.conf"))
}

/// Waits for containerd, which may be starting just now. Returns `None` if the process stops before
/// it is there.
async fn connect(
    options: &Options,
    node_ip: IpAddr,
    process: &Process,
) -> Result<Option<Runtime>, Error> {
    let settings = runtime_options(options)?;
    let begun = tokio::time::Instant::now();
    loop {
        let error = match Runtime::connect(settings.clone(), node_ip).await {
            Ok(runtime) => return Ok(Some(runtime)),
            Err(error) if begun.elapsed() > RUNTIME_TIMEOUT => return Err(error.into()),
            Err(error) => error,
        };
        // This is how containerd reports a record of its database that it cannot parse
        // (`metadata/containers.go`).
        if error.to_string().contains("failed to read container") {
            tracing::error!(%error, "containerd's database is damaged; type `keelson images reset`");
        } else {
            tracing::info!(%error, "waiting for the container runtime");
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(250)) => {}
            () = process.shutdown.begun() => return Ok(None),
        }
    }
}
