//! The options as they were released, with one address and one range of pods. The proxy's own can grow.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser};
use ipnet::IpNet;
use keelson_process::{Process, TelemetryOptions};

use crate::Error;
use crate::domain::StubDomain;
use crate::options::Options as Own;

/// Implements Services, NetworkPolicies and the cluster DNS on this node.
#[derive(Clone, Debug, Parser)]
#[command(name = "nodeproxy", version = keelson_process::version::text())]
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

/// Takes the fields that both have alike.
macro_rules! conversions {
    ($($field:ident),*) => {
        fn own(options: Options) -> Own {
            let (node_ip, cluster_cidr) = (vec![options.node_ip], vec![options.cluster_cidr]);
            let (metrics_ports, disable, offline_cache_dir) = Default::default();
            Own { node_ip, cluster_cidr, metrics_ports, disable, offline_cache_dir, $($field: options.$field),* }
        }

        fn released(own: Own) -> CommandLine {
            let (node_ip, cluster_cidr) = (own.node_ip[0], own.cluster_cidr[0]);
            CommandLine { options: Options { node_ip, cluster_cidr, $($field: Clone::clone(&own.$field)),* }, given: own }
        }
    };
}

conversions!(
    config,
    kubeconfig,
    hostname_override,
    cluster_dns,
    cluster_domain,
    resolv_conf,
    stub_domain,
    state_dir,
    runtime_dir,
    healthz_bind_address,
    healthz_port,
    telemetry
);

/// With the defaults for all flags that [`Options`] does not have.
pub async fn run(options: Options, process: Process) -> Result<(), Error> {
    crate::run::run(own(options), process).await
}

/// All flags of `nodeproxy`.
#[derive(Clone, Debug)]
pub struct CommandLine {
    pub options: Options,
    given: Own,
}

impl CommandLine {
    pub async fn run(self, process: Process) -> Result<(), Error> {
        crate::run::run(self.into(), process).await
    }
}

impl From<CommandLine> for Own {
    fn from(CommandLine { options, given }: CommandLine) -> Own {
        let Own { mut node_ip, mut cluster_cidr, metrics_ports, disable, offline_cache_dir, .. } = given;
        (node_ip[0], cluster_cidr[0]) = (options.node_ip, options.cluster_cidr);
        Own { node_ip, cluster_cidr, metrics_ports, disable, offline_cache_dir, ..own(options) }
    }
}

impl Args for CommandLine {
    fn augment_args(command: Command) -> Command {
        Own::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Own::augment_args_for_update(command)
    }
}

impl CommandFactory for CommandLine {
    fn command() -> Command {
        Own::command()
    }

    fn command_for_update() -> Command {
        Own::command_for_update()
    }
}

impl FromArgMatches for CommandLine {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Own::from_arg_matches(matches).map(released)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let mut own = Own::from(self.clone());
        own.update_from_arg_matches(matches)?;
        *self = released(own);
        Ok(())
    }
}

impl Parser for CommandLine {}
