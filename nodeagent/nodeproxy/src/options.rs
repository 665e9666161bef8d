//! The proxy's options, by the names that kube-proxy and the kubelet have for them.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::str::FromStr;

use clap::Parser;
use ipnet::IpNet;
use keelson_nftables::IpVersion;
use keelson_process::TelemetryOptions;

use crate::domain::StubDomain;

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
    /// IP addresses of the node, as its agent registers them: one, or one of each family with a
    /// comma.
    #[arg(long, value_parser = list::<IpAddr>)]
    pub node_ip: PerFamily<IpAddr>,
    /// CIDR ranges of the cluster's pods: one, or one of each family with a comma.
    #[arg(long, default_value = "10.244.0.0/16", value_parser = list::<IpNet>)]
    pub cluster_cidr: PerFamily<IpNet>,
    /// CIDR ranges of the machine's addresses at which node ports and the node's load balancers
    /// respond, e.g. 0.0.0.0/0,::/0 for all, with 127.0.0.1. `primary` stands for --node-ip.
    #[arg(long, value_name = "RANGES", default_value = "primary")]
    pub(crate) nodeport_addresses: NodePortAddresses,
    /// IP addresses of the cluster DNS. The proxy adds them to the node's loopback interface and
    /// serves DNS on them.
    #[arg(long, value_delimiter = ',')]
    pub cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster.
    #[arg(long, default_value = "cluster.local")]
    pub cluster_domain: String,
    /// Resolver configuration with the upstream name servers. If it is left at its default, the
    /// agent's --resolv-conf is used.
    #[arg(long, default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// A domain with name servers of its own, e.g. corp.example=10.0.0.53,10.0.0.54. May be
    /// repeated.
    #[arg(long, value_name = "DOMAIN=ADDRESS,…")]
    pub stub_domain: Vec<StubDomain>,
    /// Directory in which DNS records are saved, for a start without an API server.
    #[arg(long, default_value = "/var/lib/keelson/proxy")]
    pub state_dir: PathBuf,
    /// Directory shared with the node's agent: `proxy` below the agent's --runtime-dir.
    #[arg(long, default_value = "/run/keelson/node/proxy")]
    pub runtime_dir: PathBuf,
    /// Directory of the offline cache. `keelson up --autonomous` sets this.
    #[arg(long, hide = true)]
    pub(crate) offline_cache_dir: Option<PathBuf>,
    /// IP address on which health checks and metrics are served.
    #[arg(long, default_value = "127.0.0.1")]
    pub healthz_bind_address: IpAddr,
    /// Port for /healthz, /livez, /readyz and /metrics; 0 disables it.
    #[arg(long, default_value_t = 10256)]
    pub healthz_port: u16,
    #[command(flatten)]
    pub telemetry: TelemetryOptions,
    #[command(flatten)]
    pub(crate) metrics_ports: MetricsPorts,
    /// Parts that other software takes over. The proxy removes its rules for them.
    #[arg(long, value_name = "PARTS", value_enum, value_delimiter = ',')]
    pub(crate) disable: Vec<Part>,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct MetricsPorts {
    /// Port on the node's address at which kube-proxy's metrics are served to bearer tokens that
    /// may get /metrics; 0 disables it.
    #[arg(long, default_value_t = 0)]
    pub metrics_port: u16,
    /// The same for the metrics of the cluster DNS, under CoreDNS's names.
    #[arg(long, default_value_t = 0)]
    pub dns_metrics_port: u16,
}

/// The addresses of the machine that have node ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NodePortAddresses {
    #[default]
    Primary,
    Within(Vec<IpNet>),
}

impl FromStr for NodePortAddresses {
    type Err = ipnet::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "primary" {
            return Ok(Self::Primary);
        }
        let ranges = text.split(',').map(|range| range.trim().parse());
        ranges.collect::<Result<_, _>>().map(Self::Within)
    }
}

impl NodePortAddresses {
    /// The one loopback address that can have node ports. Linux routes no packet from ::1 to a pod.
    pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    /// Returns true if a range has the address.
    pub fn contains(&self, address: &IpAddr) -> bool {
        matches!(self, Self::Within(ranges) if ranges.iter().any(|range| range.contains(address)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    Services,
    NetworkPolicy,
    Dns,
}

/// Never empty. Services are served in the families of the pods' ranges, and a node may lack an
/// address of one of these.
type PerFamily<T> = Vec<T>;

fn list<T: FromStr<Err: Display> + Copy + Into<IpNet>>(text: &str) -> Result<Vec<T>, String> {
    let one = |item: &str| {
        item.trim()
            .parse()
            .map_err(|error| format!("{item:?}: {error}"))
    };
    let all = text
        .split(',')
        .map(one)
        .collect::<Result<Vec<T>, String>>()?;
    let version = |item: T| IpVersion::of(item.into().addr());
    match all[..] {
        [_] => Ok(all),
        [first, second] if version(first) != version(second) => Ok(all),
        _ => Err("expected one value, or one of IPv4 and one of IPv6".to_owned()),
    }
}

impl Options {
    pub(crate) fn pods_of(&self, version: IpVersion) -> Option<IpNet> {
        self.cluster_cidr
            .iter()
            .copied()
            .find(|range| version.has(range.addr()))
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

    fn parse(flags: &str) -> Result<String, clap::Error> {
        let line = format!("nodeproxy --kubeconfig=x --hostname-override=n {flags}");
        let parsed: Options =
            keelson_process::configuration::parse_from(line.split(' ').map(Into::into).collect())?;
        Ok(format!("{:?} {:?}", parsed.node_ip, parsed.cluster_cidr))
    }

    #[test]
    fn the_flags_take_one_value_for_each_family() {
        for (flags, expected) in [
            ("--node-ip=192.0.2.1", "[192.0.2.1] [10.244.0.0/16]"),
            (
                "--node-ip=192.0.2.1,fd00::1 --node-ip=fd00::2",
                "[fd00::2] [10.244.0.0/16]",
            ),
            (
                "--node-ip=fd00::1,192.0.2.1 --cluster-cidr=fd01::/48,10.0.0.0/16",
                "[fd00::1, 192.0.2.1] [fd01::/48, 10.0.0.0/16]",
            ),
        ] {
            assert_eq!(parse(flags).expect(flags), expected);
        }
        for wrong in [
            "",
            "192.0.2.1,",
            "192.0.2.1,192.0.2.2",
            "192.0.2.1,fd00::1,fd00::2",
            "fd00::1/64",
        ] {
            assert!(parse(&format!("--node-ip={wrong}")).is_err(), "{wrong}");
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
}
