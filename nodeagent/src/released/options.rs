//! The options as they were released, with one address and one range of pods. The agent's own can grow.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser};
use ipnet::IpNet;
use keelson_process::{Process, TelemetryOptions};

use crate::options::{DualStack, Options as Own};

/// Takes the fields that both have alike.
macro_rules! options {
    ($($field:ident: $type:ty,)*) => {
        /// The flags of `nodeagent`, each under its name. `nodeagent --help` describes them.
        #[derive(Clone, Debug)]
        pub struct Options {
            pub node_ip: Option<IpAddr>,
            pub non_masquerade_cidr: IpNet,
            $(pub $field: $type,)*
        }

        impl From<Options> for Own {
            fn from(options: Options) -> Own {
                let node_ip = options.node_ip.map(|first| DualStack { first, second: None });
                let non_masquerade_cidr = DualStack { first: options.non_masquerade_cidr, second: None };
                Own {
                    node_ip,
                    non_masquerade_cidr,
                    standard_paths_root: String::new(),
                    default_reserved_memory: None,
                    fencing_watchdog: None,
                    pause_containers: false,
                    default_runtime: "runc".to_owned(),
                    pod_mtu: None,
                    wireguard: false,
                    drop_strangers: false,
                    update_standbys: false,
                    offline_cache_dir: None,
                    reserved_cpus: None,
                    cpu_manager_policy: "none".to_owned(),
                    swap_behavior: "NoSwap".to_owned(),
                    cloud: Default::default(),
                    volume_move_rate: crate::options::VOLUME_MOVE_RATE.parse().expect("it is a quantity"),
                    enforce_node_allocatable: vec!["pods".to_owned()],
                    $($field: options.$field,)*
                }
            }
        }

        fn released(own: Own) -> Result<Options, clap::Error> {
            let (node_ip, non_masquerade_cidr) = (own.node_ip.map(only).transpose()?, only(own.non_masquerade_cidr)?);
            Ok(Options { node_ip, non_masquerade_cidr, $($field: own.$field,)* })
        }
    };
}

options! {
    config: Option<PathBuf>,
    config_dir: Option<PathBuf>,
    kubeconfig: PathBuf,
    hostname_override: Option<String>,
    root_dir: PathBuf,
    runtime_dir: PathBuf,
    pod_logs_dir: PathBuf,
    container_runtime_endpoint: String,
    snapshotter: String,
    runtime_root: Option<PathBuf>,
    runtime_handler: Vec<String>,
    tls_cert_file: PathBuf,
    tls_private_key_file: PathBuf,
    client_ca_file: PathBuf,
    address: IpAddr,
    port: u16,
    healthz_bind_address: IpAddr,
    healthz_port: u16,
    cluster_dns: Vec<IpAddr>,
    cluster_domain: String,
    resolv_conf: PathBuf,
    cgroup_root: Option<String>,
    pod_manifest_path: Option<PathBuf>,
    max_pods: u32,
    pod_max_pids: i64,
    shutdown_grace_period: Duration,
    shutdown_grace_period_critical_pods: Duration,
    node_labels: Vec<String>,
    register_with_taints: Vec<String>,
    system_reserved: Vec<String>,
    kube_reserved: Vec<String>,
    eviction_hard: Vec<String>,
    eviction_soft: Vec<String>,
    eviction_soft_grace_period: Vec<String>,
    eviction_max_pod_grace_period: i64,
    eviction_pressure_transition_period: String,
    cni_conf_dir: PathBuf,
    cni_bin_dir: Vec<PathBuf>,
    cni_state_dir: PathBuf,
    cni_bridge: String,
    max_parallel_image_pulls: usize,
    registry_mirror: Vec<String>,
    insecure_registry: Vec<String>,
    registry_config_path: Vec<PathBuf>,
    image_credential_provider_config: Option<PathBuf>,
    image_credential_provider_bin_dir: Option<PathBuf>,
    image_gc_high_threshold: u8,
    image_gc_low_threshold: u8,
    minimum_image_ttl_duration: String,
    single_process_oom_kill: bool,
    seccomp_default: bool,
    allowed_unsafe_sysctls: Vec<String>,
    container_log_max_size: String,
    container_log_max_files: u32,
    end_pods: Option<u32>,
    node_status_update_frequency: u64,
    telemetry: TelemetryOptions,
}

fn only<T>(given: DualStack<T>) -> Result<T, clap::Error> {
    let error = || clap::Error::raw(clap::error::ErrorKind::ValueValidation, "expected one address and one range\n");
    given.second.is_none().then_some(given.first).ok_or_else(error)
}

pub async fn run(options: Options, process: Process) -> Result<(), crate::Error> {
    crate::run::run(options.into(), process).await
}

impl Args for Options {
    fn augment_args(command: Command) -> Command {
        Own::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Own::augment_args_for_update(command)
    }
}

impl CommandFactory for Options {
    fn command() -> Command {
        Own::command()
    }

    fn command_for_update() -> Command {
        Own::command_for_update()
    }
}

impl FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Own::from_arg_matches(matches).and_then(released)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let mut own = Own::from(self.clone());
        own.update_from_arg_matches(matches)?;
        *self = released(own)?;
        Ok(())
    }
}

impl Parser for Options {}
