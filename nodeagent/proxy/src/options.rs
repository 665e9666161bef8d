//! The proxy's options, by the names that kube-proxy and the kubelet have for them.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Parser;
use ipnet::IpNet;
use keelson_process::TelemetryOptions;

use crate::dns::StubDomain;

/// Implements Services, NetworkPolicies and the cluster DNS on this node.
#[derive(Clone, Debug, Parser)]
#[command(name = "nodeproxy", version)]
#[group(skip)]
pub struct Options {
    /// YAML file of flag names and their values. The command line takes precedence.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Path to the kubeconfig for the API server's gRPC port.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Name of the Node, as its agent registers it.
    #[arg(long)]
    pub hostname_override: String,
    /// IP address of the node, as its agent registers it.
    #[arg(long)]
    pub node_ip: IpAddr,
    /// CIDR range of the cluster's pods.
    #[arg(long, default_value = "10.244.0.0/16")]
    pub cluster_cidr: IpNet,
    /// IP addresses of the cluster DNS. The proxy adds them to the node's loopback interface and serves DNS on them.
    #[arg(long, value_delimiter = ',')]
    pub cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster.
    #[arg(long, default_value = "cluster.local")]
    pub cluster_domain: String,
    /// Resolver configuration with the upstream name servers. If it is left at its default, the agent's --resolv-conf is used.
    #[arg(long, default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// A domain with name servers of its own, e.g. corp.example=10.0.0.53,10.0.0.54. May be repeated.
    #[arg(long, value_name = "DOMAIN=ADDRESS,…")]
    pub stub_domain: Vec<StubDomain>,
    /// Directory in which DNS records are saved, for a start without an API server.
    #[arg(long, default_value = "/var/lib/keelson/proxy")]
    pub state_dir: PathBuf,
    /// Directory shared with the node's agent: `proxy` below the agent's --runtime-dir.
    #[arg(long, default_value = "/run/keelson/node/proxy")]
    pub runtime_dir: PathBuf,
    /// IP address on which health checks and metrics are served.
    #[arg(long, default_value = "127.0.0.1")]
    pub healthz_bind_address: IpAddr,
    /// Port for /healthz, /livez, /readyz and /metrics; 0 disables it.
    #[arg(long, default_value_t = 10256)]
    pub healthz_port: u16,
    #[command(flatten)]
    pub telemetry: TelemetryOptions,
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
}
