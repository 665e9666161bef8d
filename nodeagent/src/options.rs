//! The agent's options, by the kubelet's names.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use ipnet::IpNet;
use keelson_objects::durations;
use keelson_process::TelemetryOptions;
use serde_json::{Value, json};

/// Runs the pods that are bound to this node.
#[derive(Clone, Debug, Parser)]
#[command(name = "nodeagent", version)]
#[group(skip)]
pub struct Options {
    /// A YAML file: a KubeletConfiguration, or flag names and their values. The command line wins.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// A directory of KubeletConfigurations (*.conf), read in the order of their names after --config.
    #[arg(long)]
    pub config_dir: Option<PathBuf>,
    /// The kubeconfig by which the agent reaches the API server's gRPC door.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// The node's name; the host's name if it is not given.
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// The node's address; found out from the routes if it is not given.
    #[arg(long)]
    pub node_ip: Option<IpAddr>,
    /// Where the pods' volumes and the agent's own state lie.
    #[arg(long, default_value = "/var/lib/keelson/kubelet")]
    pub root_dir: PathBuf,
    /// Lost at a reboot: network namespaces, pipes.
    #[arg(long, default_value = "/run/keelson/node")]
    pub runtime_dir: PathBuf,
    /// Where the containers' logs lie.
    #[arg(long, default_value = "/var/log/pods")]
    pub pod_logs_dir: PathBuf,
    /// containerd's socket.
    #[arg(long, default_value = "unix:///run/containerd/containerd.sock")]
    pub container_runtime_endpoint: String,
    /// containerd's snapshotter.
    #[arg(long, default_value = "overlayfs")]
    pub snapshotter: String,
    /// The OCI runtime's state directory; containerd's default if it is not given.
    #[arg(long)]
    pub runtime_root: Option<PathBuf>,
    /// Runtimes that a RuntimeClass may name, handler=containerd's runtime, e.g. gvisor=io.containerd.runsc.v1.
    #[arg(long, value_delimiter = ',')]
    pub runtime_handler: Vec<String>,
    /// The certificate of the streaming door.
    #[arg(long, visible_alias = "cert")]
    pub tls_cert_file: PathBuf,
    /// The key of that certificate.
    #[arg(long, visible_alias = "key")]
    pub tls_private_key_file: PathBuf,
    /// The CA that has to have signed the certificates of those who call.
    #[arg(long)]
    pub client_ca_file: PathBuf,
    /// Where the streaming door (logs, exec, attach, port-forward) listens.
    #[arg(long, default_value = "0.0.0.0")]
    pub address: IpAddr,
    /// The streaming door's port.
    #[arg(long, default_value_t = 10250)]
    pub port: u16,
    /// Where health and metrics are served.
    #[arg(long, default_value = "127.0.0.1")]
    pub healthz_bind_address: IpAddr,
    /// /healthz, /livez, /readyz and /metrics; 0 for none.
    #[arg(long, default_value_t = 10248)]
    pub healthz_port: u16,
    /// Addresses of the cluster's DNS.
    #[arg(long, value_delimiter = ',')]
    pub cluster_dns: Vec<IpAddr>,
    /// The domain of the cluster's names.
    #[arg(long, default_value = "cluster.local")]
    pub cluster_domain: String,
    /// What pods with dnsPolicy Default get.
    #[arg(long, default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// The cgroup below which all pods live; /keelson/<node> if it is not given.
    #[arg(long)]
    pub cgroup_root: Option<String>,
    /// Pods in the files of this directory run here as long as the files are there.
    #[arg(long)]
    pub pod_manifest_path: Option<PathBuf>,
    /// Pods on this node at most.
    #[arg(long, default_value_t = 110)]
    pub max_pods: u32,
    /// Processes of one pod at most; -1 for no limit.
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub pod_max_pids: i64,
    /// How long a shutdown of the machine waits for pods to end (by systemd-logind).
    #[arg(long, default_value = "0s", value_parser = durations::parse)]
    pub shutdown_grace_period: Duration,
    /// The last part of that time, in which the critical pods end.
    #[arg(long, default_value = "0s", value_parser = durations::parse)]
    pub shutdown_grace_period_critical_pods: Duration,
    /// Labels that the node registers with, key=value.
    #[arg(long, value_delimiter = ',')]
    pub node_labels: Vec<String>,
    /// Taints that the node registers with, key=value:effect.
    #[arg(long, value_delimiter = ',')]
    pub register_with_taints: Vec<String>,
    /// Kept back for the system, e.g. cpu=100m,memory=200Mi.
    #[arg(long, value_delimiter = ',')]
    pub system_reserved: Vec<String>,
    /// Kept back for the cluster's own processes.
    #[arg(long, value_delimiter = ',')]
    pub kube_reserved: Vec<String>,
    /// Pods are evicted, and the node reports pressure, when less is free.
    #[arg(long, value_delimiter = ',')]
    #[arg(default_value = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%")]
    pub eviction_hard: Vec<String>,
    /// The same, but pods are evicted only when it has lasted for its grace period.
    #[arg(long, value_delimiter = ',')]
    pub eviction_soft: Vec<String>,
    /// For each soft threshold, e.g. memory.available=1m30s.
    #[arg(long, value_delimiter = ',')]
    pub eviction_soft_grace_period: Vec<String>,
    /// Seconds that a pod gets at most to end when a soft threshold evicts it.
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub eviction_max_pod_grace_period: i64,
    /// The node reports pressure for this long after it is over.
    #[arg(long, default_value = "5m0s")]
    pub eviction_pressure_transition_period: String,
    /// Where the CNI configuration lies.
    #[arg(long, default_value = "/etc/cni/net.d")]
    pub cni_conf_dir: PathBuf,
    /// Where the CNI plugins lie.
    #[arg(long, value_delimiter = ',', default_value = "/opt/cni/bin,/usr/lib/cni")]
    pub cni_bin_dir: Vec<PathBuf>,
    /// Where the results of CNI plugins are kept until they are undone.
    #[arg(long, default_value = "/var/lib/cni/results")]
    pub cni_state_dir: PathBuf,
    /// The bridge of the CNI configuration that is written when there is none.
    #[arg(long, default_value = "cnio0")]
    pub cni_bridge: String,
    /// Pods reach addresses in this range under their own: the pods of all nodes (--cluster-cidr of the controllers).
    #[arg(long, default_value = "10.244.0.0/16")]
    pub non_masquerade_cidr: IpNet,
    /// Images pulled at once.
    #[arg(long, default_value_t = 4)]
    pub max_parallel_image_pulls: usize,
    /// Mirrors of registries, host=mirror[;mirror], e.g. docker.io=http://10.0.0.5:5000.
    #[arg(long, value_delimiter = ',')]
    pub registry_mirror: Vec<String>,
    /// Registries that are spoken to in plain HTTP. On loopback both are tried, unless certs.d decides.
    #[arg(long, value_delimiter = ',')]
    pub insecure_registry: Vec<String>,
    /// Directories with a HOST/hosts.toml for each registry that is reached in a way of its own, as containerd reads them.
    #[arg(long, value_delimiter = ',', default_value = "/etc/containerd/certs.d,/etc/docker/certs.d")]
    pub registry_config_path: Vec<PathBuf>,
    /// A CredentialProviderConfig: programs that give credentials for registries.
    #[arg(long, requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Where those programs lie.
    #[arg(long)]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Unused images are removed when this much of the disk is in use, in per cent.
    #[arg(long, default_value_t = 85, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_high_threshold: u8,
    /// Until no more than this is in use.
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_low_threshold: u8,
    /// An image is kept for this long after it came, however full the disk is.
    #[arg(long, default_value = "2m0s")]
    pub minimum_image_ttl_duration: String,
    /// Where memory runs out, kill one process of a container and not all of them (cgroup v2).
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set)]
    pub single_process_oom_kill: bool,
    /// Hold containers that say nothing of system calls to the runtime's default seccomp profile.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set)]
    pub seccomp_default: bool,
    /// Sysctls that pods may set beside the safe ones, e.g. kernel.msg*,net.core.somaxconn.
    #[arg(long, value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// A log file is rotated at this size.
    #[arg(long, default_value = "10Mi")]
    pub container_log_max_size: String,
    /// Files of a container's log, the current one among them.
    #[arg(long, default_value_t = 5)]
    pub container_log_max_files: u32,
    /// Do not run pods: end those that run, each within its grace period but at most so many seconds, and exit. For a node that
    /// shuts down, after its agent has ended.
    #[arg(long, value_name = "SECONDS")]
    pub end_pods: Option<u32>,
    /// Seconds between renewals of the node's Lease.
    #[arg(long, default_value_t = 10)]
    pub node_status_update_frequency: u64,
    #[command(flatten)]
    pub telemetry: TelemetryOptions,
}

impl Options {
    /// What is in force, for `/configz`.
    pub(crate) fn as_kubelet_configuration(&self) -> Value {
        let map = |pairs: &[String], sign: char| -> BTreeMap<String, String> {
            let pairs = pairs.iter().filter_map(|pair| pair.split_once(sign));
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        };
        let door = json!({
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
        let mut all = json!({"kind": "KubeletConfiguration", "apiVersion": "kubelet.config.k8s.io/v1beta1"});
        // A merge leaves out what is not set.
        [door, pods, care].iter().for_each(|part| json_patch::merge(&mut all, part));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn the_flags_do_not_contradict_one_another() {
        Options::command().debug_assert();
    }

    #[test]
    fn help_explains_every_flag() {
        let command = Options::command();
        let silent = command.get_arguments().filter(|argument| argument.get_help().is_none());
        assert_eq!(silent.map(|argument| argument.get_id().to_string()).collect::<Vec<_>>(), Vec::<String>::new());
    }

    #[test]
    fn what_is_shown_as_the_configuration_is_taken_as_one() {
        let given = "nodeagent --kubeconfig=k --cert=c --key=k --client-ca-file=ca --max-pods=7 --kube-reserved=cpu=1";
        let shown = Options::parse_from(given.split(' ')).as_kubelet_configuration();
        assert_eq!((&shown["maxPods"], &shown["evictionHard"]["memory.available"]), (&json!(7), &json!("100Mi")));
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, shown.to_string()).expect("written");
        let arguments = vec!["nodeagent".into(), "--kubeconfig=k".into(), "--config".into(), file.path().into()];
        let arguments =
            crate::kubelet_configuration::expand_and_warn(arguments, |warning| panic!("{warning}")).expect("taken");
        assert_eq!(Options::parse_from(arguments).as_kubelet_configuration(), shown);
    }
}
