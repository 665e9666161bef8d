//! Puts the agent together and runs it until the process stops.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use keelson_client::Client;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_objects::storage::directories::{CONFIRMS, FOLDER};
use keelson_process::identity::TlsFiles;
use keelson_process::{BoxError, Process, supervised};
use tokio::sync::{Notify, Semaphore, watch as state};

use crate::context::{Context, NodeFacts, Parts};
use crate::csi::Csi;
use crate::eviction::{Enforcer, Evictor, Soft};
use crate::images::collector::{self, Collector};
use crate::machine::pressure::{Lasting, Pressure};
use crate::machine::readings::Machine;
use crate::machine::standard_paths::{StandardPaths, show_kubelet_process};
use crate::machine::thresholds::Thresholds;
use crate::node::heartbeat::Heartbeat;
use crate::node::object::{self, Description};
use crate::node::{addresses, capacity, cni_config, forwarding, info, watch};
use crate::node_facts::ClusterDns;
use crate::object_watches::References;
use crate::options::{DualStack, Options};
use crate::pods::dispatcher::{self, Directory};
use crate::policy_gate::PolicyGate;
use crate::probes::tally::Tally;
use crate::registries::providers::Providers;
use crate::runtime::{self, Registries, Runtime};
use crate::shutdown::Warden;
use crate::usage::Meter;
use crate::volumes::directories::Directories;
use crate::volumes::tokens::Tokens;
use crate::{cri, huge_pages, kubelet_configuration, local_volumes, private_directory, server};

/// Sandboxes and containers made at once: enough to keep containerd busy, few enough not to drown it.
const PARALLEL_STARTS: usize = 10;
const PARALLEL_REPORTS: usize = 16;
const ATTACHED_BY_CONTROLLER: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// How long the agent waits for containerd at its start.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Options(String),
    #[error("cannot read this machine: {0}")]
    Machine(#[from] std::io::Error),
    #[error(transparent)]
    Client(#[from] keelson_client::Error),
    #[error("the container runtime cannot be used: {0}")]
    Runtime(#[from] runtime::Error),
    #[error("cannot start the agent's listener: {0}")]
    Door(#[from] server::Error),
    #[error("{part} failed: {source}")]
    Part { part: &'static str, source: BoxError },
}

pub(crate) async fn run(mut options: Options, process: Process) -> Result<(), Error> {
    let name = match &options.hostname_override {
        Some(name) => name.to_lowercase(),
        None => addresses::hostname()?,
    };
    let abandoned = crate::backups::Abandoned::resume_pods(&options.runtime_dir);
    let healthy = process.health.check("node-registered");
    if options.healthz_port != 0 {
        let address = SocketAddr::new(options.healthz_bind_address, options.healthz_port);
        process.health.serve(address, None, process.shutdown.clone()).await?;
    }
    crate::metrics::watch_certificates(&process.metrics, &options.kubeconfig, &options.tls_cert_file);
    private_directory::ensure(&options.root_dir)?;
    let thresholds = Thresholds::parse(&options.eviction_hard).map_err(Error::Options)?;
    let machine = Machine::read(&options.root_dir)?;
    let by_default = options.default_reserved_memory.as_ref().map_or(0, |amount| amount.value().max(0).unsigned_abs());
    let given = options.system_reserved.iter().chain(&options.kube_reserved);
    options.kube_reserved.extend(capacity::default_reservation(&machine, by_default, given));
    let reserved = [&options.system_reserved, &options.kube_reserved]
        .into_iter()
        .map(|pairs| capacity::parse_reserved(pairs))
        .collect::<Result<Vec<_>, _>>()
        .map_err(Error::Options)?;
    let allocatable = capacity::allocatable(&machine, options.max_pods, &reserved, &thresholds);
    let allocatable = huge_pages::in_allocatable(allocatable, huge_pages::pools());
    let facts = NodeFacts {
        name: name.clone(),
        ips: options.node_ip.map_or_else(|| vec![addresses::default_ip()], DualStack::all),
        root_dir: std::path::absolute(&options.root_dir)?,
        cgroup_root: options.cgroup_root.clone().unwrap_or_else(|| format!("/keelson/{name}")),
        dns: ClusterDns {
            servers: options.cluster_dns.iter().map(IpAddr::to_string).collect(),
            domain: options.cluster_domain.clone(),
        },
        resolv_conf: options.resolv_conf.clone(),
        allocatable: allocatable.clone(),
        memory_capacity: i64::try_from(machine.memory_bytes).unwrap_or(i64::MAX),
        seccomp_default: options.seccomp_default,
        pod_max_pids: (options.pod_max_pids > 0).then_some(options.pod_max_pids),
        unsafe_sysctls: options.allowed_unsafe_sysctls.clone(),
        static_pods: options.pod_manifest_path.clone(),
        configuration: options.as_kubelet_configuration(),
    };

    let client = Client::from_kubeconfig(&options.kubeconfig, concat!("nodeagent/", env!("CARGO_PKG_VERSION")))?;
    if let Some(at_most) = options.end_pods {
        let runtime = Runtime::connect_on(settings(&options)?, facts.ips[0]).await?;
        let ended = crate::pods::farewell::end_all(&runtime, &client, &facts.root_dir, at_most).await;
        return ended.map_err(|source| Error::Part { part: "the end of the pods", source });
    }
    share_resolv_conf(&options)?;
    let Some(runtime) = connect(&options, facts.ips[0], &process).await? else { return Ok(()) };
    let version = runtime.version().await?;
    tokio::spawn(abandoned.run_post_hooks(runtime.clone()));
    runtime.damage().take_runtime_reset(&facts.root_dir);
    cni_config::discard_if_damaged(&options.cni_conf_dir)?;
    // Nothing is being made yet: what no sandbox claims was left by an agent that died.
    if let Err(error) = runtime.collect_garbage(&crate::pods::cgroups::of_all(&facts.cgroup_root)).await {
        tracing::warn!(%error, "cannot remove all that an agent before this one has left");
    }
    let standard_paths = (!options.standard_paths_root.is_empty()).then(|| StandardPaths {
        root: options.standard_paths_root.clone().into(),
        runtime_dir: options.runtime_dir.clone(),
    });
    let _kubelet_process = standard_paths.as_ref().and_then(|paths| take_standard_paths(paths, &options, &runtime));
    let directories = Directories::new(&facts.root_dir, &name);
    let description = Description {
        name: name.clone(),
        ips: facts.ips.clone(),
        labels: object::parse_labels(&options.node_labels).map_err(Error::Options)?,
        taints: object::parse_taints(&options.register_with_taints).map_err(Error::Options)?,
        annotations: [
            (FOLDER.to_owned(), directories.folder().display().to_string()),
            (CONFIRMS.to_owned(), "true".to_owned()),
            (ATTACHED_BY_CONTROLLER.to_owned(), "true".to_owned()),
        ]
        .into(),
        capacity: huge_pages::in_capacity(capacity::capacity(&machine, options.max_pods), huge_pages::pools()),
        allocatable,
        info: info::read(version.node_info()),
        port: options.port,
    };

    let shutdown = &process.shutdown;
    let pods = InformerOptions::<Pod>::default().fields(format!("spec.nodeName={name}"));
    let pods = Informer::start(&client, pods, shutdown);
    let nodes = Informer::<Node>::start(&client, InformerOptions::default().transform(forget_images), shutdown);
    let services = Informer::<Service>::start(&client, InformerOptions::default(), shutdown);
    let (pressure, known_pressure) = state::channel(Pressure::default());
    let recorder = EventRecorder::new(&client, "kubelet", &name, shutdown);
    let tokens = Tokens::new(client.clone());
    let context = Context::new(Parts {
        tasks: tokio::runtime::Handle::current(),
        csi: Arc::new(Csi::new(client.clone(), recorder.clone(), tokens.clone(), &facts.root_dir, &name)?),
        shutting_down: false.into(),
        recorder,
        references: References::new(client.clone(), shutdown.clone()),
        tokens,
        services,
        policy_gate: PolicyGate::new(&options.runtime_dir),
        probes: Tally::default(),
        node: facts,
        pressure: known_pressure,
        starts: Semaphore::new(PARALLEL_STARTS),
        reports: Semaphore::new(PARALLEL_REPORTS),
        process: process.clone(),
        client,
        runtime,
    });

    let directory = Directory::default();
    let tls = TlsFiles::new(&options.client_ca_file, &options.tls_cert_file, &options.tls_private_key_file);
    let address = SocketAddr::new(options.address, options.port);
    let meter = Arc::new(Meter::default());
    let traces = options.telemetry.trace_dir.clone();
    let listener =
        server::open_traced(context.clone(), directory.clone(), meter.clone(), address, &tls, traces).await?;
    let changed = Arc::new(Notify::new());
    let heartbeat = Heartbeat {
        context: context.clone(),
        nodes: nodes.clone(),
        description,
        period: Duration::from_secs(options.node_status_update_frequency.max(1)),
        changed: changed.clone(),
        registered: healthy,
    };
    let network = cni_config::Network {
        cni_conf_dir: options.cni_conf_dir.clone(),
        bridge: options.cni_bridge.clone(),
        addresses: options.cni_state_dir.join("addresses"),
        pods: options.non_masquerade_cidr.first,
    };
    let pod_ranges = options.non_masquerade_cidr.all();
    let forwarding = supervised!("firewall", forwarding::run_for(context.clone(), &pod_ranges));
    let (collector, mut requests) = Collector::new();
    let policy = image_policy(&options)?;
    let collection = supervised!("image-gc", collector::keep(context.clone(), policy, &mut requests));
    let transition = duration("eviction-pressure-transition-period", &options.eviction_pressure_transition_period)?;
    let is_enforced = options.enforce_node_allocatable.iter().any(|level| level == "pods");
    let mut enforcer = Enforcer::start(&context, if is_enforced { &reserved } else { &[] }, &thresholds);
    let mut evictor = Evictor {
        context: context.clone(),
        directory: directory.clone(),
        collector,
        thresholds,
        soft: Soft::parse(&options.eviction_soft, &options.eviction_soft_grace_period).map_err(Error::Options)?,
        soft_grace: options.eviction_max_pod_grace_period,
        lasting: Lasting::new(transition),
        pressure,
        changed: changed.clone(),
        leaving: None,
    };
    let warden = Warden {
        context: context.clone(),
        directory: directory.clone(),
        grace: options.shutdown_grace_period,
        critical_grace: options.shutdown_grace_period_critical_pods,
        changed: changed.clone(),
    };
    let pods_with_tokens = directory.clone();
    let pods_here = directory.clone();
    let devices = context.devices.start(&process, Arc::new(move || pods_here.all()));
    devices.map_err(|error| Error::Part { part: "the sockets for device plugins", source: error.into() })?;
    let socket_names = standard_paths.map(|paths| paths.socket_names()).unwrap_or_default();
    let cri = cri::run(&context, directory.clone(), &options.runtime_dir, socket_names, settings(&options)?.endpoint);
    let drivers = supervised!("csi-registration", context.csi.run(nodes.clone(), shutdown));
    let network = supervised!(
        "pod-network",
        watch::run_for(context.clone(), nodes.clone(), network.clone(), &pod_ranges, changed.clone())
    );
    let directories_task =
        supervised!("volume-removal", local_volumes::run(context.clone(), directories.clone(), thresholds));
    let part = |part| move |source| Error::Part { part, source };
    tokio::try_join!(
        async { supervised!("heartbeat", heartbeat.keep()).await.map_err(part("the heartbeat")) },
        async { network.await.map_err(part("the pod network")) },
        async { forwarding.await.map_err(part("the way through firewalls")) },
        async { collection.await.map_err(part("the removal of images")) },
        async { drivers.await.map_err(part("the registration of CSI drivers")) },
        async {
            let pods = &pods_with_tokens;
            let wake = |uid: String| async move { pods.send(&uid, crate::pods::message::Message::Wake).await };
            tokio::select! {
                () = supervised!("clock", context.tokens.follow_clock(wake)) => {}
                () = shutdown.begun() => {}
            }
            Ok(())
        },
        async {
            supervised!("node-shutdown", warden.run()).await;
            Ok(())
        },
        async {
            supervised!("node-ports", context.runtime.track_listeners(shutdown)).await;
            Ok(())
        },
        async {
            let loggers = supervised!("loggers", context.runtime.supervise_loggers());
            shutdown.token().run_until_cancelled(loggers).await;
            Ok(())
        },
        async {
            cri.await;
            Ok(())
        },
        async { directories_task.await.map_err(part("the removal of volumes")) },
        async {
            supervised!("eviction", evictor.keep(Some(&mut enforcer))).await.map_err(part("the eviction of pods"))
        },
        async {
            dispatcher::run(context.clone(), pods, nodes.clone(), directory).await.map_err(part("the pods' dispatcher"))
        },
        async { listener.await.map_err(part("the listener")) },
        async { supervised!("usage", meter.run(&context)).await.map_err(part("the measuring of usage")) },
    )?;
    Ok(())
}

/// Pods run without any of this, so a failure is only a warning.
fn take_standard_paths(paths: &StandardPaths, options: &Options, runtime: &Runtime) -> Option<tokio::process::Child> {
    if let Err(error) = runtime.publish_network_namespaces() {
        tracing::warn!(%error, "add-ons will not find the pods' network namespaces");
    }
    if !paths.bind_directories(&options.root_dir, &options.cni_conf_dir) {
        return None;
    }
    let started = show_kubelet_process(runtime::PAUSE_BINARY, &options.root_dir.join("runtime/bin"));
    started.inspect_err(|error| tracing::warn!(%error, "Longhorn will not find the kubelet's directory")).ok()
}

/// Tells the cluster DNS, which runs in the proxy, whom to ask for names outside the cluster. Upstream's CoreDNS learns that from
/// the kubelet's `--resolv-conf` too.
fn share_resolv_conf(options: &Options) -> std::io::Result<()> {
    let directory = options.runtime_dir.join("proxy");
    std::fs::create_dir_all(&directory)?;
    let fresh = directory.join("resolv.conf.new");
    crate::untrusted::remove_tree(&fresh)?;
    std::os::unix::fs::symlink(
        std::path::absolute(&options.resolv_conf).unwrap_or_else(|_| "/dev/null".into()),
        &fresh,
    )?;
    keelson_files::Volatile.rename(&fresh, &directory.join("resolv.conf"))
}

fn image_policy(options: &Options) -> Result<collector::Policy, Error> {
    let (high, low) = (options.image_gc_high_threshold, options.image_gc_low_threshold);
    if low > high {
        return Err(Error::Options(format!("--image-gc-low-threshold: {low} is more than the high threshold, {high}")));
    }
    let minimum_age = duration("minimum-image-ttl-duration", &options.minimum_image_ttl_duration)?;
    let minimum_age = jiff::SignedDuration::try_from(minimum_age).unwrap_or(jiff::SignedDuration::MAX);
    Ok(collector::Policy { high, low, minimum_age })
}

/// Whole seconds, as Go writes them.
fn duration(flag: &str, text: &str) -> Result<Duration, Error> {
    let seconds = if text == "0s" { Some(0) } else { kubelet_configuration::seconds(text) };
    seconds.map(Duration::from_secs).ok_or_else(|| Error::Options(format!("--{flag}: {text:?} is not a duration")))
}

/// The images of other nodes are many and nobody here reads them.
fn forget_images(node: &mut Node) {
    if let Some(status) = &mut node.status {
        status.images = None;
    }
}

/// Waits for containerd, which may be starting just now. `None` when the process stops before it is there.
async fn connect(options: &Options, node_ip: IpAddr, process: &Process) -> Result<Option<Runtime>, Error> {
    let settings = settings(options)?;
    let begun = tokio::time::Instant::now();
    loop {
        let error = match Runtime::connect_on(settings.clone(), node_ip).await {
            Ok(runtime) => return Ok(Some(runtime)),
            Err(error) if begun.elapsed() > RUNTIME_TIMEOUT => return Err(error.into()),
            Err(error) => error,
        };
        // This is how containerd reports a record of its database that it cannot parse (`metadata/containers.go`).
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

/// Where upstream's agent looks for them.
fn node_credentials(options: &Options) -> Vec<PathBuf> {
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker/config.json"));
    [options.root_dir.join("config.json")]
        .into_iter()
        .chain(home)
        .chain([PathBuf::from("/.docker/config.json")])
        .collect()
}

fn settings(options: &Options) -> Result<runtime::Options, Error> {
    let endpoint = options.container_runtime_endpoint.as_str();
    let endpoint = endpoint.strip_prefix("unix://").unwrap_or(endpoint);
    let log_max_bytes = options
        .container_log_max_size
        .parse::<keelson_objects::quantity::Quantity>()
        .map_err(|error| Error::Options(format!("--container-log-max-size: {error}")))?
        .value();
    let mut mirrors = BTreeMap::new();
    for pair in options.registry_mirror.iter().filter(|pair| !pair.is_empty()) {
        let (registry, list) = pair
            .split_once('=')
            .ok_or_else(|| Error::Options(format!("--registry-mirror: {pair:?} is not registry=mirror")))?;
        mirrors.insert(registry.to_owned(), list.split(';').map(str::to_owned).collect());
    }
    // The usual runtime is there by its own name, too.
    let mut handlers = BTreeMap::from([("runc".to_owned(), "io.containerd.runc.v2".to_owned())]);
    for pair in options.runtime_handler.iter().filter(|pair| !pair.is_empty()) {
        let (handler, name) = pair
            .split_once('=')
            .ok_or_else(|| Error::Options(format!("--runtime-handler: {pair:?} is not handler=runtime")))?;
        handlers.insert(handler.to_owned(), name.to_owned());
    }
    let providers = match (&options.image_credential_provider_config, &options.image_credential_provider_bin_dir) {
        (Some(file), Some(directory)) => Providers::read(file, directory)
            .map_err(|error| Error::Options(format!("--image-credential-provider-config: {error}")))?,
        _ => Providers::default(),
    };
    Ok(runtime::Options {
        endpoint: PathBuf::from(endpoint),
        snapshotter: options.snapshotter.clone(),
        runc_root: options.runtime_root.clone(),
        data_dir: options.root_dir.join("runtime"),
        state_dir: options.runtime_dir.clone(),
        log_dir: options.pod_logs_dir.clone(),
        log_max_bytes: u64::try_from(log_max_bytes).unwrap_or(u64::MAX),
        log_max_files: options.container_log_max_files,
        cni_conf_dir: options.cni_conf_dir.clone(),
        cni_bin_dirs: options.cni_bin_dir.clone(),
        cni_cache_dir: options.cni_state_dir.clone(),
        handlers,
        registries: Registries {
            mirrors,
            insecure: options.insecure_registry.clone(),
            config_dirs: options.registry_config_path.clone(),
            config_files: node_credentials(options),
            providers,
        },
        max_parallel_pulls: options.max_parallel_image_pulls,
        single_process_oom_kill: options.single_process_oom_kill,
        ..runtime::Options::default()
    })
}
