//! What the options come to: the facts about this cluster that kinds and plugins need.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use apiserver_registry::port_range::PortRange;
use ipnet::IpNet;
use keelson_process::identity::TlsFiles;

#[derive(Debug, Clone)]
pub struct Settings {
    /// The primary range of Services.
    pub service_cidr: IpNet,
    /// The range of the other address family, in a dual-stack cluster.
    pub second_service_cidr: Option<IpNet>,
    /// The range from which Services get their node ports.
    pub node_ports: PortRange,
    /// Where the cluster's DNS responds.
    pub cluster_dns: Option<IpAddr>,
    /// Where the API is reached from the cluster; the endpoint of the `kubernetes` Service.
    pub advertise_address: IpAddr,
    pub secure_port: u16,
    /// `iss` of service-account tokens.
    pub service_account_issuer: String,
    /// Audiences that this server accepts and that tokens get by default.
    pub api_audiences: Vec<String>,
    /// How the API server shows itself to node agents; None refuses logs, exec and the like.
    pub node_client: Option<TlsFiles>,
    /// How it shows itself to extension API servers, which believe then what it says of users.
    pub proxy_client: Option<TlsFiles>,
    pub trusted: Trusted,
    /// None: pods are reached only through their agents.
    pub pod_network: Option<PodNetwork>,
}

/// Whose certificates count: files of CAs, which may change.
#[derive(Debug, Clone)]
pub struct Trusted {
    pub clients: PathBuf,
    pub proxies: Option<PathBuf>,
    /// The common names of proxies; none means all that the CA has signed.
    pub proxy_names: Vec<String>,
}

/// The network namespace that has routes to the pods.
#[derive(Clone, Debug)]
pub enum PodNetwork {
    Host,
    Namespace(PathBuf),
}

impl FromStr for PodNetwork {
    type Err = !;

    fn from_str(text: &str) -> Result<PodNetwork, !> {
        Ok(if text == "host" {
            PodNetwork::Host
        } else {
            PodNetwork::Namespace(text.into())
        })
    }
}
