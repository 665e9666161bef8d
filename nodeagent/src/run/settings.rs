//! Converts the agent's flags to the settings of its parts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use keelson_volumes::moves::CAPABLE;
use keelson_volumes::storage::directories::{CONFIRMS, FOLDER};
use nodeagent_host::machine::kernel;
use nodeagent_host::machine::readings::Machine;
use nodeagent_host::machine::thresholds::Thresholds;
use nodeagent_host::network::has_foreign_configuration;
use nodeagent_host::resources::quantity_milli;
use nodeagent_images::registries::providers::Providers;
use nodeagent_pods::context::NodeFacts;
use nodeagent_pods::node_facts::ClusterDns;
use nodeagent_resources::cpus::Topology;
use nodeagent_resources::cpus::list::{self, CpuSet};
use nodeagent_resources::huge_pages;
use nodeagent_resources::volumes::directories::Directories;
use nodeagent_runtime::{self as runtime, Registries};

use super::error::Error;
use crate::images::collector;
use crate::node::capacity::{self, Resources};
use crate::node::object::{self, Description};
use crate::node::{addresses, cni_config, info};
use crate::options::{DualStack, Options};

const ATTACHED_BY_CONTROLLER: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// The machine's resources, and what is kept back from pods.
pub struct Budget {
    machine: Machine,
    pub thresholds: Thresholds,
    pub reserved: Vec<Resources>,
}

impl Budget {
    /// Measures the machine. Adds the default memory reservation to `options`, so that the node's
    /// configuration shows it.
    pub fn read(options: &mut Options) -> Result<Budget, Error> {
        let thresholds = Thresholds::parse(&options.eviction_hard).map_err(Error::Options)?;
        let machine = Machine::read(&options.root_dir)?;
        let by_default = options
            .default_reserved_memory
            .as_ref()
            .map_or(0, |amount| amount.value().max(0).unsigned_abs());
        let given = options.system_reserved.iter().chain(&options.kube_reserved);
        options
            .kube_reserved
            .extend(capacity::default_reservation(&machine, by_default, given));
        let system = capacity::parse_reserved(&options.system_reserved).map_err(Error::Options)?;
        let kube = capacity::parse_reserved(&options.kube_reserved).map_err(Error::Options)?;
        Ok(Budget {
            machine,
            thresholds,
            reserved: vec![system, kube],
        })
    }
}

/// Returns the CPUs that the static policy never assigns, or `None` under the policy `none`. As
/// upstream, `--reserved-cpus` replaces the other reservations of CPU in `options`.
pub fn reserve_cpus(options: &mut Options) -> Result<Option<CpuSet>, String> {
    let is_static = options.cpu_manager_policy == "static";
    if let Some(named) = options
        .reserved_cpus
        .clone()
        .filter(|named| !named.is_empty())
    {
        let all = Topology::read()?.cpus;
        if !named.is_subset(&all) {
            return Err(format!(
                "--reserved-cpus names CPUs that this node lacks; it has {}",
                list::text(&all)
            ));
        }
        options
            .kube_reserved
            .retain(|pair| !pair.starts_with("cpu="));
        options
            .system_reserved
            .retain(|pair| !pair.starts_with("cpu="));
        options.system_reserved.push(format!("cpu={}", named.len()));
        return Ok(is_static.then_some(named));
    }
    if !is_static {
        return Ok(None);
    }
    let mut milli = 0_usize;
    for pairs in [&options.system_reserved, &options.kube_reserved] {
        milli += usize::try_from(
            capacity::parse_reserved(pairs)?
                .get("cpu")
                .map_or(0, quantity_milli),
        )
        .unwrap_or(0);
    }
    if milli == 0 {
        return Err(
            "--cpu-manager-policy=static needs --reserved-cpus, or cpu in --kube-reserved or --system-reserved"
                .to_owned(),
        );
    }
    let topology = Topology::read()?;
    topology
        .take(&topology.cpus, milli.div_ceil(1000))
        .map(Some)
        .map_err(|why| format!("cannot reserve CPUs: {why}"))
}

/// Returns how many bytes of swap the pods share.
pub fn swap_for_pods(options: &Options, runtime: &runtime::Runtime) -> i64 {
    if options.swap_behavior != "LimitedSwap" {
        return 0;
    }
    let capacity = info::swap_capacity().filter(|_| runtime.can_limit_swap());
    if capacity.is_none() {
        tracing::warn!(
            "LimitedSwap has no effect: the machine needs swap, and cgroup v2 with swap accounting"
        );
    }
    capacity.unwrap_or(0)
}

/// Collects what the agent's parts need to know about this node.
pub fn node_facts(options: &Options, budget: &Budget) -> Result<NodeFacts, Error> {
    let name = match &options.hostname_override {
        Some(name) => name.to_lowercase(),
        None => addresses::hostname()?,
    };
    let Budget {
        machine,
        thresholds,
        reserved,
    } = budget;
    let allocatable = capacity::allocatable(machine, options.max_pods, reserved, thresholds);
    Ok(NodeFacts {
        name: name.clone(),
        ips: options
            .node_ip
            .map_or_else(|| vec![addresses::default_ip()], DualStack::all),
        root_dir: std::path::absolute(&options.root_dir)?,
        cgroup_root: options
            .cgroup_root
            .clone()
            .unwrap_or_else(|| format!("/keelson/{name}")),
        dns: ClusterDns {
            servers: options.cluster_dns.iter().map(IpAddr::to_string).collect(),
            domain: options.cluster_domain.clone(),
        },
        resolv_conf: options.resolv_conf.clone(),
        allocatable: huge_pages::in_allocatable(allocatable, huge_pages::pools()),
        memory_capacity: i64::try_from(machine.memory_bytes).unwrap_or(i64::MAX),
        seccomp_default: options.seccomp_default,
        pod_max_pids: (options.pod_max_pids > 0).then_some(options.pod_max_pids),
        unsafe_sysctls: options.allowed_unsafe_sysctls.clone(),
        static_pods: options.pod_manifest_path.clone(),
        configuration: options.as_kubelet_configuration(),
    })
}

/// Builds the description from which the heartbeat registers the Node object.
pub fn describe_node(
    options: &Options,
    budget: &Budget,
    facts: &NodeFacts,
    version: &runtime::Version,
) -> Result<Description, Error> {
    let directories = Directories::new(&facts.root_dir, &facts.name);
    let mut labels = object::parse_labels(&options.node_labels).map_err(Error::Options)?;
    // Another network's plugin would give no address to a server, which is not a pod.
    if kernel::has_nfs() && !has_foreign_configuration(&options.cni_conf_dir).unwrap_or(false) {
        labels
            .entry(keelson_volumes::sharing::CAPABLE.to_owned())
            .or_insert_with(|| "true".to_owned());
    }
    Ok(Description {
        name: facts.name.clone(),
        ips: facts.ips.clone(),
        labels,
        taints: object::parse_taints(&options.register_with_taints).map_err(Error::Options)?,
        annotations: [
            (
                FOLDER.to_owned(),
                directories.folder().display().to_string(),
            ),
            (CAPABLE.to_owned(), "true".to_owned()),
            (
                keelson_pushed_images::protocol::CAPABLE.to_owned(),
                "true".to_owned(),
            ),
            (
                keelson_volumes::standby::CAPABLE.to_owned(),
                "true".to_owned(),
            ),
            (
                keelson_fencing::CAPABLE.to_owned(),
                fencing_capability(options)?.to_owned(),
            ),
            (
                keelson_volumes::copier::COPIES_PATHS.to_owned(),
                "true".to_owned(),
            ),
            (CONFIRMS.to_owned(), "true".to_owned()),
            (
                keelson_questions::findings::AGENT_SETTINGS.to_owned(),
                super::published::settings(options),
            ),
            (ATTACHED_BY_CONTROLLER.to_owned(), "true".to_owned()),
        ]
        .into(),
        capacity: huge_pages::in_capacity(
            capacity::capacity(&budget.machine, options.max_pods),
            huge_pages::pools(),
        ),
        allocatable: facts.allocatable.clone(),
        info: info::read(version.node_info()),
        port: options.port,
    })
}

fn fencing_capability(options: &Options) -> Result<&'static str, Error> {
    let Some(device) = &options.fencing_watchdog else {
        return Ok("true");
    };
    crate::guard::watchdog::check(device)
        .map(|()| keelson_fencing::WITH_WATCHDOG)
        .map_err(|error| {
            Error::Options(format!(
                "--fencing-watchdog={}: {error}; load its driver, or softdog",
                device.display()
            ))
        })
}

/// Returns the settings from which the CNI configuration is written.
pub fn pod_network(options: &Options) -> cni_config::Network {
    cni_config::Network {
        cni_conf_dir: options.cni_conf_dir.clone(),
        bridge: options.cni_bridge.clone(),
        addresses: options.cni_state_dir.join("addresses"),
        pods: options.non_masquerade_cidr.first,
    }
}

/// Validates and returns the thresholds of image garbage collection.
pub fn image_policy(options: &Options) -> Result<collector::Policy, Error> {
    let (high, low) = (
        options.image_gc_high_threshold,
        options.image_gc_low_threshold,
    );
    if low > high {
        return Err(Error::Options(format!(
            "--image-gc-low-threshold: {low} is more than the high threshold, {high}"
        )));
    }
    let minimum_age = parse_duration(
        "minimum-image-ttl-duration",
        &options.minimum_image_ttl_duration,
    )?;
    let minimum_age =
        jiff::SignedDuration::try_from(minimum_age).unwrap_or(jiff::SignedDuration::MAX);
    Ok(collector::Policy {
        high,
        low,
        minimum_age,
    })
}

/// Parses a flag's value as a Go duration in whole seconds.
pub fn parse_duration(flag: &str, text: &str) -> Result<Duration, Error> {
    let seconds = if text == "0s" {
        Some(0)
    } else {
        keelson_kubelet_config::seconds(text)
    };
    seconds
        .map(Duration::from_secs)
        .ok_or_else(|| Error::Options(format!("--{flag}: {text:?} is not a duration")))
}

/// Lists the files with the node's registry credentials, in the places where the kubelet looks.
fn node_credentials(options: &Options) -> Vec<PathBuf> {
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".docker/config.json"));
    [options.root_dir.join("config.json")]
        .into_iter()
        .chain(home)
        .chain([PathBuf::from("/.docker/config.json")])
        .collect()
}

/// Returns the settings of the container runtime.
pub fn runtime_options(options: &Options) -> Result<runtime::Options, Error> {
    let endpoint = options.container_runtime_endpoint.as_str();
    let endpoint = endpoint.strip_prefix("unix://").unwrap_or(endpoint);
    let log_max_bytes = options
        .container_log_max_size
        .parse::<keelson_formats::quantity::Quantity>()
        .map_err(|error| Error::Options(format!("--container-log-max-size: {error}")))?
        .value();
    let mut mirrors = BTreeMap::new();
    for pair in options
        .registry_mirror
        .iter()
        .filter(|pair| !pair.is_empty())
    {
        let (registry, list) = pair.split_once('=').ok_or_else(|| {
            Error::Options(format!(
                "--registry-mirror: {pair:?} is not registry=mirror"
            ))
        })?;
        mirrors.insert(
            registry.to_owned(),
            list.split(';').map(str::to_owned).collect(),
        );
    }
    // The usual runtime is there by its own name, too.
    let mut handlers = BTreeMap::from([("runc".to_owned(), "io.containerd.runc.v2".to_owned())]);
    for pair in options
        .runtime_handler
        .iter()
        .filter(|pair| !pair.is_empty())
    {
        let (handler, name) = pair.split_once('=').ok_or_else(|| {
            Error::Options(format!(
                "--runtime-handler: {pair:?} is not handler=runtime"
            ))
        })?;
        handlers.insert(handler.to_owned(), name.to_owned());
    }
    let providers = match (
        &options.image_credential_provider_config,
        &options.image_credential_provider_bin_dir,
    ) {
        (Some(file), Some(directory)) => Providers::read(file, directory).map_err(|error| {
            Error::Options(format!("--image-credential-provider-config: {error}"))
        })?,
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

/// Rejects the flags that would end the pods of an autonomous node when it is cut off or shut down.
pub fn check_autonomy(options: &Options) -> Result<(), Error> {
    let ends_pods = options.fencing_watchdog.is_some() || !options.shutdown_grace_period.is_zero();
    if options.offline_cache_dir.is_some() && ends_pods {
        let why = "an autonomous node cannot have --fencing-watchdog or --shutdown-grace-period, which end its pods";
        return Err(Error::Options(why.to_owned()));
    }
    Ok(())
}
