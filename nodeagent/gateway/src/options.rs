//! The gateway's flags.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgAction, Parser};
use ipnet::IpNet;
use keelson_process::TelemetryOptions;

/// Serves Ingresses and Gateway API on this node.
#[derive(Clone, Debug, Parser)]
#[command(name = "gateway", version = keelson_process::version::text())]
#[group(skip)]
pub struct Options {
    /// YAML file of flag names and their values. The command line takes precedence.
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Path to the node's kubeconfig for the API server's gRPC port.
    #[arg(long)]
    pub(crate) kubeconfig: PathBuf,
    /// Name of the Node, as its agent registers it.
    #[arg(long)]
    pub(crate) hostname_override: String,
    /// IP address of the node, or one of each address family. Endpoints of the first one's family
    /// are preferred.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set, required = true)]
    pub(crate) node_ip: Vec<IpAddr>,
    /// CIDR range of the cluster's pods, or one of each address family. Pods are reached from the
    /// first address of the node's own range. Without it, they are reached from the node's address,
    /// and NetworkPolicies cannot select the gateway by its label.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set)]
    pub(crate) cluster_cidr: Vec<IpNet>,
    /// Domain of the cluster's Services, by which auth-url and ExternalName may name them.
    #[arg(long, default_value = "cluster.local")]
    pub(crate) cluster_domain: String,
    /// With false, `keelson up` does not start the gateway on this machine.
    #[arg(long, default_value_t = true, action = ArgAction::Set, value_name = "BOOL")]
    pub(crate) enabled: bool,
    /// IP address on which Ingresses and Gateways are served [default: all addresses]
    #[arg(long)]
    pub(crate) bind_address: Option<IpAddr>,
    /// CIDR ranges of load balancers whose X-Forwarded-For and X-Forwarded-Proto headers are
    /// believed.
    #[arg(long, value_delimiter = ',', value_name = "CIDR,…")]
    pub(crate) trusted_proxies: Vec<IpNet>,
    /// CIDR ranges of load balancers that begin each connection with a header of the PROXY
    /// protocol, version 1 or 2.
    #[arg(long, value_delimiter = ',', value_name = "CIDR,…")]
    pub(crate) proxy_protocol_from: Vec<IpNet>,
    /// Directory for the bodies of requests that an Ingress has buffered.
    #[arg(long, default_value = "/var/tmp")]
    pub(crate) buffer_dir: PathBuf,
    /// Most MiB of buffered bodies. One namespace may have half of them.
    #[arg(long, default_value_t = 2048)]
    pub(crate) buffer_mib: u32,
    /// Directory shared with the node's agent, which asks for recent errors there: `gateway` below
    /// the agent's --runtime-dir.
    #[arg(long)]
    pub(crate) runtime_dir: Option<PathBuf>,
    /// Most connections from clients. It is lowered to a third of the limit of open files.
    #[arg(long, default_value_t = 20_000)]
    pub(crate) max_connections: usize,
    /// Write a line of JSON for each request to standard output.
    #[arg(long, default_value_t = true, action = ArgAction::Set, value_name = "BOOL")]
    pub(crate) access_log: bool,
    /// Share of the requests without a traceparent header that start a trace, from 0 to 1. Needs
    /// --otlp-endpoint.
    #[arg(long, default_value_t = 0.0)]
    pub(crate) trace_ratio: f64,
    /// Directory of the offline cache. `keelson up --autonomous` sets this.
    #[arg(long, hide = true)]
    pub(crate) offline_cache_dir: Option<PathBuf>,
    /// IP address on which health checks and metrics are served.
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) healthz_bind_address: IpAddr,
    /// Port for /healthz, /livez, /readyz and /metrics; 0 disables it.
    #[arg(long, default_value_t = 10253)]
    pub(crate) healthz_port: u16,
    #[command(flatten)]
    telemetry: TelemetryOptions,
}

impl Options {
    /// An address for each family in which endpoints can be reached, the preferred one first.
    pub(crate) fn families(&self) -> impl Iterator<Item = IpAddr> + Clone {
        self.node_ip
            .iter()
            .copied()
            .chain(self.cluster_cidr.iter().map(IpNet::addr))
    }

    pub fn telemetry(&self) -> &TelemetryOptions {
        &self.telemetry
    }
}
