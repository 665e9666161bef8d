//! The options of the process, under kube-controller-manager's names.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Parser};
use ipnet::IpNet;
use keelson_client::leader::{LeaderOptions, unique_identity};
use keelson_formats::durations;
use keelson_process::TelemetryOptions;

/// Runs the controllers of a cluster.
#[derive(Clone, Debug, Parser)]
#[command(name = "controllers", version = keelson_process::version::text(), args_override_self = true)]
#[group(skip)]
pub struct Options {
    /// YAML file of flag names and their values. The command line takes precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Path to the kubeconfig for the API server's gRPC port.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: PathBuf,

    /// The controllers to run: `*` stands for all, a name enables, `-name` disables.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "*",
        allow_hyphen_values = true
    )]
    pub controllers: Vec<String>,

    /// IP address on which health checks and metrics are served.
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub bind_address: IpAddr,

    /// Port for health checks and metrics; 0 disables it.
    #[arg(long, default_value_t = 10257)]
    pub secure_port: u16,

    /// Serving certificate for health checks and metrics. Without one they are served over plain
    /// HTTP.
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,

    /// Private key of the serving certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,

    #[command(flatten)]
    pub leader_election: LeaderElection,

    #[command(flatten)]
    pub nodes: Nodes,

    #[command(flatten)]
    pub autoscaling: Autoscaling,

    #[command(flatten)]
    pub concurrency: Concurrency,

    /// CA bundle to publish in every namespace as the ConfigMap kube-root-ca.crt. Without it
    /// nothing is published.
    #[arg(long, value_name = "FILE")]
    pub root_ca_file: Option<PathBuf>,

    /// Ignored, and accepted for compatibility: the API server signs ServiceAccount tokens.
    #[arg(long, value_name = "FILE")]
    pub service_account_private_key_file: Option<PathBuf>,

    /// Number of terminated pods that are kept before the oldest are deleted; 0 keeps all.
    #[arg(long, default_value_t = 12_500)]
    pub terminated_pod_gc_threshold: usize,

    /// Maximum number of endpoints in one EndpointSlice.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub max_endpoints_per_slice: u16,

    /// Maximum number of addresses of one Endpoints subset that are mirrored to EndpointSlices.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub mirroring_max_endpoints_per_subset: u16,

    #[command(flatten)]
    pub telemetry: TelemetryOptions,
}

#[derive(Clone, Debug, clap::Args)]
pub struct LeaderElection {
    /// Elect a leader, and run the controllers only while leading. For replicated control planes.
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub leader_elect: bool,

    /// How long candidates wait after the last renewal before they take over the Lease.
    #[arg(long, default_value = "15s", value_parser = durations::parse)]
    pub leader_elect_lease_duration: Duration,

    /// How long a leader tries to renew before it gives up.
    #[arg(long, default_value = "10s", value_parser = durations::parse)]
    pub leader_elect_renew_deadline: Duration,

    /// Interval between attempts to acquire or renew the Lease.
    #[arg(long, default_value = "2s", value_parser = durations::parse)]
    pub leader_elect_retry_period: Duration,

    /// The name of the Lease.
    #[arg(long, default_value = "kube-controller-manager")]
    pub leader_elect_resource_name: String,

    /// The namespace of the Lease.
    #[arg(long, default_value = "kube-system")]
    pub leader_elect_resource_namespace: String,
}

impl LeaderElection {
    pub fn for_host(&self, host: &str) -> LeaderOptions {
        LeaderOptions {
            lease_duration: self.leader_elect_lease_duration,
            renew_deadline: self.leader_elect_renew_deadline,
            retry_period: self.leader_elect_retry_period,
            ..LeaderOptions::new(
                &self.leader_elect_resource_namespace,
                &self.leader_elect_resource_name,
                &unique_identity(host),
            )
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct Nodes {
    /// Allocate a pod CIDR to every node from --cluster-cidr.
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allocate_node_cidrs: bool,

    /// CIDR range of the cluster's pods. For dual stack, one of each address family, the primary
    /// one first.
    #[arg(long, default_value = "10.244.0.0/16", value_delimiter = ',', action = ArgAction::Set)]
    cluster_cidr: Vec<IpNet>,

    /// Prefix length of a node's pod CIDR in the primary address family; 24 for IPv4 and 64 for
    /// IPv6 by default.
    #[arg(long)]
    pub node_cidr_mask_size: Option<u8>,

    /// Prefix length of a node's IPv4 pod CIDR. It takes precedence over --node-cidr-mask-size.
    #[arg(long)]
    node_cidr_mask_size_ipv4: Option<u8>,

    /// Prefix length of a node's IPv6 pod CIDR. It takes precedence over --node-cidr-mask-size.
    #[arg(long)]
    node_cidr_mask_size_ipv6: Option<u8>,

    /// How long a node may miss its heartbeats before it is marked NotReady.
    #[arg(long, default_value = "50s", value_parser = durations::parse)]
    pub node_monitor_grace_period: Duration,

    /// How long a new node may take to send its first heartbeat.
    #[arg(long, default_value = "1m", value_parser = durations::parse)]
    pub node_startup_grace_period: Duration,

    /// Interval at which the health of nodes is checked.
    #[arg(long, default_value = "5s", value_parser = durations::parse)]
    pub node_monitor_period: Duration,

    /// Failed nodes per second whose pods are evicted in a healthy zone.
    #[arg(long, default_value_t = 0.1)]
    pub node_eviction_rate: f64,

    /// Failed nodes per second whose pods are evicted in a large unhealthy zone.
    #[arg(long, default_value_t = 0.01)]
    pub secondary_node_eviction_rate: f64,

    /// A zone with more nodes than this is large. In a smaller zone that is unhealthy, no pods are
    /// evicted.
    #[arg(long, default_value_t = 50)]
    pub large_cluster_size_threshold: usize,

    /// Fraction of NotReady nodes at which a zone is unhealthy.
    #[arg(long, default_value_t = 0.55)]
    pub unhealthy_zone_threshold: f64,

    /// Peer URLs of members of raftstore, which know whether a node holds its lease. Without any,
    /// no pod gets fast failover.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub(crate) store_peers: Vec<String>,

    /// With false, LoadBalancer Services get no addresses of nodes or pools.
    /// `keelson up --disable load-balancer` sets this.
    #[arg(long, default_value_t = true, action = ArgAction::Set, hide = true)]
    pub(crate) load_balancer: bool,
}

impl Nodes {
    fn mask_in(&self, range: IpNet) -> u8 {
        let of_primary = self
            .node_cidr_mask_size
            .filter(|_| self.cluster_cidr.first() == Some(&range));
        match range {
            IpNet::V4(_) => self.node_cidr_mask_size_ipv4.or(of_primary).unwrap_or(24),
            IpNet::V6(_) => self.node_cidr_mask_size_ipv6.or(of_primary).unwrap_or(64),
        }
    }

    /// The ranges of pods, the primary one first, each with the prefix length of a node's part.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (IpNet, u8)> {
        self.cluster_cidr
            .iter()
            .map(|range| (*range, self.mask_in(*range)))
    }
}

#[derive(Clone, Debug, clap::Args)]
pub struct Autoscaling {
    /// Interval at which a HorizontalPodAutoscaler reads its metrics.
    #[arg(long, default_value = "15s", value_parser = durations::parse)]
    pub horizontal_pod_autoscaler_sync_period: Duration,

    /// Default stabilization window of a HorizontalPodAutoscaler for scaling down.
    #[arg(long, default_value = "5m", value_parser = durations::parse)]
    pub horizontal_pod_autoscaler_downscale_stabilization: Duration,

    /// Fraction by which a metric may differ from its target without causing scaling.
    #[arg(long, default_value_t = 0.1)]
    pub horizontal_pod_autoscaler_tolerance: f64,

    /// Period after a pod's start in which its CPU samples may be ignored.
    #[arg(long, default_value = "5m", value_parser = durations::parse)]
    pub horizontal_pod_autoscaler_cpu_initialization_period: Duration,

    /// A pod that became unready within this period after its start counts as never having been
    /// ready.
    #[arg(long, default_value = "30s", value_parser = durations::parse)]
    pub horizontal_pod_autoscaler_initial_readiness_delay: Duration,
}

#[derive(Clone, Debug, clap::Args)]
pub struct Concurrency {
    /// Number of Deployments that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_deployment_syncs: usize,

    /// Number of ReplicaSets that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_replicaset_syncs: usize,

    /// Number of ReplicationControllers that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_rc_syncs: usize,

    /// Number of StatefulSets that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_statefulset_syncs: usize,

    /// Number of DaemonSets that are synced concurrently.
    #[arg(long, default_value_t = 2)]
    pub concurrent_daemonset_syncs: usize,

    /// Number of Jobs that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_job_syncs: usize,

    /// Number of CronJobs that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_cron_job_syncs: usize,

    /// Number of finished Jobs whose TTL is checked concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_ttl_after_finished_syncs: usize,

    /// Number of HorizontalPodAutoscalers that are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_horizontal_pod_autoscaler_syncs: usize,

    /// Number of garbage collector workers.
    #[arg(long, default_value_t = 20)]
    pub concurrent_gc_syncs: usize,

    /// Number of Namespaces that are synced concurrently.
    #[arg(long, default_value_t = 10)]
    pub concurrent_namespace_syncs: usize,

    /// Number of namespaces whose default ServiceAccount is synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_serviceaccount_token_syncs: usize,

    /// Number of Services whose EndpointSlices are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_service_endpoint_syncs: usize,

    /// Number of Services whose Endpoints are synced concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_endpoint_syncs: usize,

    /// Number of Endpoints that are mirrored to EndpointSlices concurrently.
    #[arg(long, default_value_t = 5)]
    pub mirroring_concurrent_service_endpoint_syncs: usize,

    /// Number of Services of type LoadBalancer that are synced concurrently.
    #[arg(long, default_value_t = 1)]
    pub concurrent_service_syncs: usize,
}

impl Options {
    pub fn health_address(&self) -> Option<SocketAddr> {
        (self.secure_port != 0).then(|| SocketAddr::new(self.bind_address, self.secure_port))
    }

    /// Whether the controller of that name is to run. A name wins over `*`.
    pub fn enables(&self, controller: &str) -> bool {
        let says = |text: &str| self.controllers.iter().any(|one| one == text);
        let disabled = self
            .controllers
            .iter()
            .any(|one| one.strip_prefix('-') == Some(controller));
        says(controller) || (says("*") && !disabled)
    }

    /// The names that `--controllers` enables or disables.
    pub fn named_controllers(&self) -> impl Iterator<Item = &str> {
        let names = self
            .controllers
            .iter()
            .map(|one| one.strip_prefix('-').unwrap_or(one));
        names.filter(|name| *name != "*")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(arguments: &[&str]) -> Options {
        let all = ["controllers", "--kubeconfig=/k"].iter().chain(arguments);
        Options::try_parse_from(all).expect("options")
    }

    #[test]
    fn controllers_are_chosen_by_name() {
        let cases: [(&[&str], bool, bool); 4] = [
            (&[], true, true),
            (&["--controllers=*,-deployment-controller"], false, true),
            (&["--controllers=deployment-controller"], true, false),
            (&["--controllers=-deployment-controller"], false, false),
        ];
        for (arguments, deployments, sets) in cases {
            let options = options(arguments);
            assert_eq!(
                options.enables("deployment-controller"),
                deployments,
                "{arguments:?}"
            );
            assert_eq!(
                options.enables("replicaset-controller"),
                sets,
                "{arguments:?}"
            );
        }
        let named = options(&["--controllers=*,-one,two"]);
        assert_eq!(
            named.named_controllers().collect::<Vec<_>>(),
            ["one", "two"]
        );
    }

    #[test]
    fn each_family_has_its_mask() {
        for (flags, expected) in [
            (
                "--cluster-cidr=10.1.0.0/16,fd00::/56",
                "10.1.0.0/16 24, fd00::/56 64",
            ),
            (
                "--cluster-cidr=fd00::/56,10.1.0.0/16 --node-cidr-mask-size=72",
                "fd00::/56 72, 10.1.0.0/16 24",
            ),
            (
                "--cluster-cidr=10.1.0.0/16,fd00::/56 --node-cidr-mask-size-ipv6=60",
                "10.1.0.0/16 24, fd00::/56 60",
            ),
            (
                "--cluster-cidr=10.1.0.0/16,fd00::/56 --cluster-cidr=10.2.0.0/16",
                "10.2.0.0/16 24",
            ),
            ("--node-cidr-mask-size-ipv4=26", "10.244.0.0/16 26"),
        ] {
            let nodes = options(&flags.split(' ').collect::<Vec<_>>()).nodes;
            let ranges: Vec<String> = nodes
                .ranges()
                .map(|(range, mask)| format!("{range} {mask}"))
                .collect();
            assert_eq!(ranges.join(", "), expected);
        }
    }

    #[test]
    fn upstream_spellings() {
        let options = options(&[
            "--leader-elect=false",
            "--allocate-node-cidrs",
            "--cluster-cidr=10.1.0.0/16",
            "--node-monitor-grace-period=40s",
            "--secure-port=0",
        ]);
        assert!(!options.leader_election.leader_elect && options.nodes.allocate_node_cidrs);
        assert_eq!(
            options.nodes.node_monitor_grace_period,
            Duration::from_secs(40)
        );
        assert_eq!(
            Vec::from_iter(options.nodes.ranges().map(|(_, mask)| mask)),
            [24]
        );
        assert_eq!(options.health_address(), None);
    }
}
