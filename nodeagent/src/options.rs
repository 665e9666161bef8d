//! The agent's options, by the kubelet's names.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Parser;
use ipnet::IpNet;
use keelson_formats::durations;
use keelson_formats::quantity::Quantity;
use keelson_process::TelemetryOptions;
use serde_json::{Value, json};

/// The default rate leaves a part of a gigabit link to the cluster.
pub const VOLUME_MOVE_RATE: &str = "80Mi";

/// Runs the pods that are bound to this node.
#[derive(Clone, Debug, Parser)]
#[command(name = "nodeagent", version = keelson_process::version::text())]
#[group(skip)]
pub struct Options {
    /// YAML file with a KubeletConfiguration, or with flag names and their values. The command line
    /// takes precedence.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// A directory of KubeletConfigurations (*.conf), read in the order of their names after
    /// --config.
    #[arg(long)]
    pub config_dir: Option<PathBuf>,
    /// Path to the kubeconfig for the API server's gRPC port.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Name of the Node; the host name by default.
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// IP address of the node, or with dual stack one of each family, the primary first; that of
    /// the default route by default.
    #[arg(long)]
    pub node_ip: Option<DualStack<IpAddr>>,
    #[command(flatten)]
    pub(crate) cloud: nodeagent_pods::cloud::Cloud,
    /// Directory for pod volumes and the agent's state.
    #[arg(long, default_value = "/var/lib/keelson/kubelet")]
    pub root_dir: PathBuf,
    /// Directory for state that does not survive a reboot: network namespaces, pipes, shared
    /// memory.
    #[arg(long, default_value = "/run/keelson/node")]
    pub runtime_dir: PathBuf,
    /// Also offer the node's files where add-ons look for them, below this root: at
    /// /var/lib/kubelet, /etc/cni/net.d and /run/containerd/containerd.sock if those are free.
    /// Network namespaces are then in /var/run/netns too. Empty disables it.
    #[arg(
        long,
        value_name = "ROOT",
        default_value = "",
        hide_default_value = true
    )]
    pub standard_paths_root: String,
    /// Directory for container logs.
    #[arg(long, default_value = "/var/log/pods")]
    pub pod_logs_dir: PathBuf,
    /// containerd's socket.
    #[arg(long, default_value = "unix:///run/containerd/containerd.sock")]
    pub container_runtime_endpoint: String,
    /// containerd's snapshotter.
    #[arg(long, default_value = "overlayfs")]
    pub snapshotter: String,
    /// State directory of the OCI runtime; containerd's default if not set.
    #[arg(long)]
    pub runtime_root: Option<PathBuf>,
    /// Handlers that a RuntimeClass may name, beside those that are found installed: NAME=SHIM,
    /// NAME=/BINARY, or NAME= with settings, e.g.
    /// vm=shim=io.containerd.kata.v2;config=/etc/vm.toml;pod-annotations=io.katacontainers.*
    #[arg(long, value_delimiter = ',', value_parser = nodeagent_runtime::handlers::validate_flag)]
    pub runtime_handler: Vec<String>,
    /// Runtime handler of new pods that name no RuntimeClass, e.g. crun or nvidia.
    #[arg(long, default_value = "runc")]
    pub default_runtime: String,
    /// Serving certificate of the agent's API (logs, exec, attach, port-forward, metrics).
    #[arg(long, visible_alias = "cert")]
    pub tls_cert_file: PathBuf,
    /// Private key for --tls-cert-file.
    #[arg(long, visible_alias = "key")]
    pub tls_private_key_file: PathBuf,
    /// CA bundle that verifies client certificates.
    #[arg(long)]
    pub client_ca_file: PathBuf,
    /// IP address on which the agent's API listens.
    #[arg(long, default_value = "0.0.0.0")]
    pub address: IpAddr,
    /// Port of the agent's API.
    #[arg(long, default_value_t = 10250)]
    pub port: u16,
    /// IP address on which health checks and metrics are served.
    #[arg(long, default_value = "127.0.0.1")]
    pub healthz_bind_address: IpAddr,
    /// Port for /healthz, /livez, /readyz and /metrics; 0 disables it.
    #[arg(long, default_value_t = 10248)]
    pub healthz_port: u16,
    /// IP addresses of the cluster DNS, which pods get as their name servers.
    #[arg(long, value_delimiter = ',')]
    pub cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster.
    #[arg(long, default_value = "cluster.local")]
    pub cluster_domain: String,
    /// Resolver configuration for pods with dnsPolicy Default, and for the cluster DNS's queries
    /// about names outside the cluster.
    #[arg(long, default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// Parent cgroup of all pods; /keelson/NODE by default.
    #[arg(long)]
    pub cgroup_root: Option<String>,
    /// Directory of static pod manifests.
    #[arg(long)]
    pub pod_manifest_path: Option<PathBuf>,
    /// Maximum number of pods on this node.
    #[arg(long, default_value_t = 110)]
    pub max_pods: u32,
    /// Maximum number of processes in one pod; -1 for no limit.
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub pod_max_pids: i64,
    /// How long a shutdown of the machine is delayed for pods to terminate (needs systemd-logind).
    #[arg(long, default_value = "0s", value_parser = durations::parse)]
    pub shutdown_grace_period: Duration,
    /// The part of --shutdown-grace-period that is reserved for critical pods.
    #[arg(long, default_value = "0s", value_parser = durations::parse)]
    pub shutdown_grace_period_critical_pods: Duration,
    /// Labels to register the Node with, as KEY=VALUE.
    #[arg(long, value_delimiter = ',')]
    pub node_labels: Vec<String>,
    /// Taints to register the Node with, as KEY=VALUE:EFFECT.
    #[arg(long, value_delimiter = ',')]
    pub register_with_taints: Vec<String>,
    /// Resources reserved for the operating system, e.g. cpu=100m,memory=200Mi.
    #[arg(long, value_delimiter = ',')]
    pub system_reserved: Vec<String>,
    /// Resources reserved for the cluster's own components, e.g. cpu=100m,memory=200Mi.
    #[arg(long, value_delimiter = ',')]
    pub kube_reserved: Vec<String>,
    /// CPUs that no pod gets for itself, e.g. 0-1. Their number replaces cpu in --kube-reserved and
    /// --system-reserved.
    #[arg(long, value_name = "LIST", value_parser = nodeagent_resources::cpus::list::parse)]
    pub reserved_cpus: Option<nodeagent_resources::cpus::list::CpuSet>,
    /// With "static", a container of a Guaranteed pod that requests whole CPUs gets them for
    /// itself.
    #[arg(long, default_value = "none", value_parser = ["none", "static"])]
    pub cpu_manager_policy: String,
    /// With "LimitedSwap", the containers of Burstable pods may swap in proportion to their memory
    /// requests (cgroup v2).
    #[arg(long, default_value = "NoSwap", value_parser = ["NoSwap", "LimitedSwap"])]
    pub swap_behavior: String,
    /// Memory for --kube-reserved if neither that nor --system-reserved names any; at most a
    /// quarter of the machine's.
    #[arg(long, value_name = "QUANTITY")]
    pub default_reserved_memory: Option<Quantity>,
    /// Bytes per second that this node sends for all moves of volumes together; 0 is no limit.
    #[arg(long, value_name = "QUANTITY", default_value = VOLUME_MOVE_RATE)]
    pub volume_move_rate: Quantity,
    /// Watchdog device that resets this machine whenever it has lost the majority of the store's
    /// voters, so that the CSI volumes of pods with fast failover can be detached early.
    #[arg(long, value_name = "DEVICE")]
    pub fencing_watchdog: Option<PathBuf>,
    /// With "pods", a cgroup keeps all pods together out of the reserved memory; "none" turns that
    /// off.
    #[arg(long, value_delimiter = ',', default_value = "pods")]
    pub enforce_node_allocatable: Vec<String>,
    /// Thresholds below which the node reports pressure and evicts pods at once.
    #[arg(long, value_delimiter = ',')]
    #[arg(
        default_value = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,imagefs.available<10%,imagefs.inodesFree<5%"
    )]
    pub eviction_hard: Vec<String>,
    /// Thresholds below which pods are evicted after --eviction-soft-grace-period.
    #[arg(long, value_delimiter = ',')]
    pub eviction_soft: Vec<String>,
    /// Grace period of each soft threshold, e.g. memory.available=1m30s.
    #[arg(long, value_delimiter = ',')]
    pub eviction_soft_grace_period: Vec<String>,
    /// Maximum termination grace period, in seconds, of a pod that a soft threshold evicts.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub eviction_max_pod_grace_period: i64,
    /// How long the node keeps reporting a pressure condition after it has ended.
    #[arg(long, default_value = "5m0s")]
    pub eviction_pressure_transition_period: String,
    /// Directory of CNI network configurations.
    #[arg(long, default_value = "/etc/cni/net.d")]
    pub cni_conf_dir: PathBuf,
    /// Directories of CNI plugin binaries.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "/opt/cni/bin,/usr/lib/cni"
    )]
    pub cni_bin_dir: Vec<PathBuf>,
    /// Directory in which the results of CNI ADD are cached until DEL.
    #[arg(long, default_value = "/var/lib/cni/results")]
    pub cni_state_dir: PathBuf,
    /// Name of the bridge in the CNI configuration that the agent writes when there is no other. If
    /// it is empty, the pod network is left to another plugin: the agent writes no configuration,
    /// and makes no routes to other nodes.
    #[arg(long, default_value = "cnio0")]
    pub cni_bridge: String,
    /// Upper limit on the MTU of new pods and of the tunnel, for a network that carries less than
    /// the node's interface says. With IPv6, a value below 1280 counts as 1280.
    #[arg(long, value_parser = clap::value_parser!(u32).range(576..=9000))]
    pub pod_mtu: Option<u32>,
    /// Leave the routes between nodes to the tunnel process, and start no pod before it.
    /// `keelson up --encrypt-network` sets this.
    #[arg(long, hide = true, default_value_t = false, action = clap::ArgAction::Set)]
    pub wireguard: bool,
    /// Let only other nodes route to pods and cluster IPs, or send VXLAN. `keelson up` sets this
    /// where the network is not encrypted.
    #[arg(long, hide = true, default_value_t = false, action = clap::ArgAction::Set)]
    pub drop_strangers: bool,
    /// Directory of the offline cache. `keelson up --autonomous` sets this.
    #[arg(long, hide = true)]
    pub offline_cache_dir: Option<PathBuf>,
    /// Traffic from pods to this range is not masqueraded. Set it to the controllers'
    /// --cluster-cidr: pods get addresses of a second family only if it has a range of that family.
    #[arg(long, default_value = "10.244.0.0/16")]
    pub non_masquerade_cidr: DualStack<IpNet>,
    /// Maximum number of parallel image pulls. A pull waits at most 15s for pulls from other
    /// registries.
    #[arg(long, default_value_t = 4)]
    pub max_parallel_image_pulls: usize,
    /// Registry mirrors, as REGISTRY=MIRROR[;MIRROR], e.g. docker.io=http://10.0.0.5:5000.
    #[arg(long, value_delimiter = ',')]
    pub registry_mirror: Vec<String>,
    /// Registries, as HOST[:PORT], that are reached over plain HTTP. Those on loopback need not be
    /// listed.
    #[arg(long, value_delimiter = ',')]
    pub insecure_registry: Vec<String>,
    /// Directories with a subdirectory for each registry, which holds containerd's hosts.toml or
    /// Docker's certificate files.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "/etc/containerd/certs.d,/etc/docker/certs.d"
    )]
    pub registry_config_path: Vec<PathBuf>,
    /// Path to a CredentialProviderConfig.
    #[arg(long, requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider binaries.
    #[arg(long)]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Disk usage, in percent, at which image garbage collection begins.
    #[arg(long, default_value_t = 85, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_high_threshold: u8,
    /// Disk usage, in percent, at which image garbage collection ends.
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_low_threshold: u8,
    /// Minimum age of an unused image before it is garbage collected.
    #[arg(long, default_value = "2m0s")]
    pub minimum_image_ttl_duration: String,
    /// When a container runs out of memory, kill one process instead of all (cgroup v2).
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set)]
    pub single_process_oom_kill: bool,
    /// Give every new pod a pause container, and not only those that need one.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set)]
    pub pause_containers: bool,
    /// Use the RuntimeDefault seccomp profile for containers that specify none.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set)]
    pub seccomp_default: bool,
    /// Unsafe sysctls or patterns that pods may set, e.g. kernel.msg*,net.core.somaxconn.
    #[arg(long, value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Size at which a container's log file is rotated.
    #[arg(long, default_value = "10Mi")]
    pub container_log_max_size: String,
    /// Maximum number of log files of a container, including the current one.
    #[arg(long, default_value_t = 5)]
    pub container_log_max_files: u32,
    /// Terminate all running pods, each within its grace period but at most this many seconds, and
    /// exit. For a node that shuts down, after its agent has stopped.
    #[arg(long, value_name = "SECONDS")]
    pub end_pods: Option<u32>,
    /// Updates the standbys of the node's volumes once, and exits. `keelson down` calls it when the
    /// pods have ended.
    #[arg(long, hide = true)]
    pub update_standbys: bool,
    /// Seconds between renewals of the node's Lease.
    #[arg(long, default_value_t = 10)]
    pub node_status_update_frequency: u64,
    #[command(flatten)]
    pub telemetry: TelemetryOptions,
}

/// `A`, or `A,B` of different families.
#[derive(Clone, Copy, Debug)]
pub struct DualStack<T> {
    pub first: T,
    pub second: Option<T>,
}

impl<T> DualStack<T> {
    pub fn all(self) -> Vec<T> {
        [self.first].into_iter().chain(self.second).collect()
    }
}

impl<T: FromStr<Err: ToString>> FromStr for DualStack<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = |item: &str| {
            item.trim()
                .parse()
                .map_err(|error: T::Err| error.to_string())
        };
        match text.split_once(',') {
            None => Ok(DualStack {
                first: parse(text)?,
                second: None,
            }),
            Some((first, second)) if first.contains(':') != second.contains(':') => Ok(DualStack {
                first: parse(first)?,
                second: Some(parse(second)?),
            }),
            Some(_) => Err("expected at most one of IPv4 and one of IPv6".to_owned()),
        }
    }
}

impl Options {
    /// What is in force, for `/configz`.
    pub(crate) fn as_kubelet_configuration(&self) -> Value {
        let map = |pairs: &[String], sign: char| -> BTreeMap<String, String> {
            let pairs = pairs.iter().filter_map(|pair| pair.split_once(sign));
            pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        };
        let streaming = json!({
            "address": self.address,
            "port": self.port,
            "tlsCertFile": self.tls_cert_file.to_string_lossy(),
            "tlsPrivateKeyFile": self.tls_private_key_file.to_string_lossy(),
            "authentication": {
                "x509": {"clientCAFile": self.client_ca_file.to_string_lossy()},
                "webhook": {"enabled": true},
                "anonymous": {"enabled": false},
            },
            "authorization": {"mode": "Webhook"},
            "healthzBindAddress": self.healthz_bind_address,
            "healthzPort": self.healthz_port,
            "nodeStatusUpdateFrequency": durations::text(Duration::from_secs(self.node_status_update_frequency)),
        });
        let pods = json!({
            "staticPodPath": self.pod_manifest_path.as_ref().map(|path| path.to_string_lossy()),
            "podLogsDir": self.pod_logs_dir.to_string_lossy(),
            "containerLogMaxSize": self.container_log_max_size,
            "containerLogMaxFiles": self.container_log_max_files,
            "containerRuntimeEndpoint": self.container_runtime_endpoint,
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": self.cgroup_root,
            "clusterDNS": self.cluster_dns,
            "clusterDomain": self.cluster_domain,
            "resolvConf": self.resolv_conf.to_string_lossy(),
            "maxPods": self.max_pods,
            "podPidsLimit": self.pod_max_pids,
            "maxParallelImagePulls": self.max_parallel_image_pulls,
            "seccompDefault": self.seccomp_default,
            "singleProcessOOMKill": self.single_process_oom_kill,
            "allowedUnsafeSysctls": self.allowed_unsafe_sysctls,
        });
        let care = json!({
            "systemReserved": map(&self.system_reserved, '='),
            "kubeReserved": map(&self.kube_reserved, '='),
            "reservedSystemCPUs": self.reserved_cpus.as_ref().map(nodeagent_resources::cpus::list::text),
            "cpuManagerPolicy": self.cpu_manager_policy,
            "memorySwap": {"swapBehavior": self.swap_behavior},
            "enforceNodeAllocatable": self.enforce_node_allocatable,
            "evictionHard": map(&self.eviction_hard, '<'),
            "evictionSoft": map(&self.eviction_soft, '<'),
            "evictionSoftGracePeriod": map(&self.eviction_soft_grace_period, '='),
            "evictionMaxPodGracePeriod": self.eviction_max_pod_grace_period,
            "evictionPressureTransitionPeriod": self.eviction_pressure_transition_period,
            "imageGCHighThresholdPercent": self.image_gc_high_threshold,
            "imageGCLowThresholdPercent": self.image_gc_low_threshold,
            "imageMinimumGCAge": self.minimum_image_ttl_duration,
            "shutdownGracePeriod": durations::text(self.shutdown_grace_period),
            "shutdownGracePeriodCriticalPods": durations::text(self.shutdown_grace_period_critical_pods),
        });
        let mut all =
            json!({"kind": "KubeletConfiguration", "apiVersion": "kubelet.config.k8s.io/v1beta1"});
        // A merge leaves out what is not set.
        [streaming, pods, care]
            .iter()
            .for_each(|part| json_patch::merge(&mut all, part));
        all
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_flags_do_not_contradict_one_another() {
        Options::command().debug_assert();
    }

    #[test]
    fn address_and_range_are_given_once_for_each_family() {
        let parse = |flags: &str| {
            let line =
                format!("nodeagent --kubeconfig=k --cert=c --key=k --client-ca-file=ca {flags}");
            let parsed = Options::try_parse_from(line.split_whitespace()).ok()?;
            let (first, second) = parsed
                .node_ip
                .map_or((None, None), |ips| (Some(ips.first), ips.second));
            Some(format!(
                "{first:?} {second:?} {:?}",
                parsed.non_masquerade_cidr.second
            ))
        };
        assert_eq!(parse("").as_deref(), Some("None None None"));
        assert_eq!(
            parse("--node-ip=2001:db8::1,192.0.2.1 --non-masquerade-cidr=fd00::/56,10.1.0.0/16")
                .as_deref(),
            Some("Some(2001:db8::1) Some(192.0.2.1) Some(10.1.0.0/16)")
        );
        for flags in [
            "--node-ip=192.0.2.1,192.0.2.2",
            "--node-ip=::1,",
            "--node-ip=192.0.2.1,::1,::2",
        ] {
            assert_eq!(parse(flags), None, "{flags}");
        }
    }

    #[test]
    fn help_explains_every_flag() {
        let command = Options::command();
        let silent = command
            .get_arguments()
            .filter(|argument| argument.get_help().is_none());
        assert_eq!(
            silent
                .map(|argument| argument.get_id().to_string())
                .collect::<Vec<_>>(),
            Vec::<String>::new()
        );
    }

    #[test]
    fn what_is_shown_as_the_configuration_is_taken_as_one() {
        let given = "nodeagent --kubeconfig=k --cert=c --key=k --client-ca-file=ca --max-pods=7 --kube-reserved=cpu=1";
        let shown = Options::parse_from(given.split(' ')).as_kubelet_configuration();
        assert_eq!(
            (
                &shown["maxPods"],
                &shown["evictionHard"]["memory.available"]
            ),
            (&json!(7), &json!("100Mi"))
        );
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, shown.to_string()).expect("written");
        let arguments = vec![
            "nodeagent".into(),
            "--kubeconfig=k".into(),
            "--config".into(),
            file.path().into(),
        ];
        let arguments =
            crate::kubelet_configuration::expand(arguments, |warning| panic!("{warning}"))
                .expect("taken");
        assert_eq!(
            Options::parse_from(arguments).as_kubelet_configuration(),
            shown
        );
    }
}
