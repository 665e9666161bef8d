//! The command line, in kube-apiserver's words wherever it has the same option.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use apiserver_auth::{authentication, authorization};
use apiserver_listeners::gate;
use apiserver_storage::encryption;
use clap::{ArgAction, Parser};
use ipnet::IpNet;
use keelson_formats::quantity::Quantity;
use keelson_process::TelemetryOptions;

/// Keelson's API server: the Kubernetes API on an etcd v3 store
#[derive(Debug, Clone, Parser)]
#[command(name = "apiserver", version = keelson_process::version::text())]
#[group(id = "apiserver-options")]
pub struct Options {
    /// YAML file that maps flag names to values; the command line takes precedence
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Comma-separated endpoints of the store (scheme://ip:port or unix:///path). The first that
    /// works is used. With TLS, the store's other members are discovered and used too
    #[arg(long, value_delimiter = ',', required = true)]
    pub etcd_servers: Vec<String>,

    /// CA that verifies the store's certificate
    #[arg(long, value_name = "FILE")]
    pub etcd_cafile: Option<PathBuf>,

    /// Client certificate for the store
    #[arg(long, value_name = "FILE")]
    pub etcd_certfile: Option<PathBuf>,

    /// Client key for the store
    #[arg(long, value_name = "FILE")]
    pub etcd_keyfile: Option<PathBuf>,

    /// Seconds of history to keep when compacting the store; 0 disables compaction by the API
    /// server
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    pub etcd_compaction_interval: u64,

    /// IP address on which the REST and gRPC APIs listen; `::` is every address of both families
    #[arg(long, default_value = "0.0.0.0")]
    pub bind_address: IpAddr,

    /// Port of the REST API (HTTPS); 0 chooses a free port
    #[arg(long, default_value_t = 6443)]
    pub secure_port: u16,

    /// Port of the gRPC API that Keelson's components use (mutual TLS); 0 chooses a free port
    #[arg(long, default_value_t = 6444)]
    pub grpc_port: u16,

    /// IP address at which nodes and pods reach this server [default: the bind address, or that of
    /// the default route]
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,

    /// Serving certificate, followed by any intermediate certificates
    #[arg(long, value_name = "FILE")]
    pub tls_cert_file: PathBuf,

    /// Private key of the serving certificate
    #[arg(long, value_name = "FILE")]
    pub tls_private_key_file: PathBuf,

    /// CA that verifies client certificates, which are required on the gRPC port and optional on
    /// the REST port
    #[arg(long, value_name = "FILE")]
    pub client_ca_file: PathBuf,

    /// Keys that verify service account tokens; may be repeated
    #[arg(long, value_name = "FILE", action = ArgAction::Append)]
    pub service_account_key_file: Vec<PathBuf>,

    /// Private key that signs service account tokens
    #[arg(long, value_name = "FILE")]
    pub service_account_signing_key_file: Option<PathBuf>,

    /// Issuer (the `iss` claim) of service account tokens
    #[arg(long, default_value = "https://kubernetes.default.svc")]
    pub service_account_issuer: String,

    /// Audiences for which a token is accepted by this API [default: the issuer]
    #[arg(long, value_delimiter = ',')]
    pub api_audiences: Vec<String>,

    /// CA that signs approved CertificateSigningRequests; without one they are left to other
    /// signers
    #[arg(long, value_name = "FILE", requires = "cluster_signing_key_file")]
    pub cluster_signing_cert_file: Option<PathBuf>,

    /// Private key of --cluster-signing-cert-file
    #[arg(long, value_name = "FILE", requires = "cluster_signing_cert_file")]
    pub cluster_signing_key_file: Option<PathBuf>,

    /// Maximum validity of a certificate that is issued for a CertificateSigningRequest
    #[arg(long, default_value = "8760h", value_parser = keelson_formats::durations::parse)]
    pub cluster_signing_duration: Duration,

    /// CIDR range from which Services get their cluster IPs. For dual stack, one of each address
    /// family, the primary one first
    #[arg(long, default_value = "10.96.0.0/16", value_delimiter = ',', action = ArgAction::Set)]
    pub service_cluster_ip_range: Vec<IpNet>,

    /// IP address of the cluster DNS, within the Service range. The Service kube-system/kube-dns is
    /// created with it
    #[arg(long, value_name = "ADDRESS")]
    pub cluster_dns: Option<IpAddr>,

    /// CSV file of static bearer tokens, with lines of token,user,uid,"group1,group2"
    #[arg(long, value_name = "FILE")]
    pub token_auth_file: Option<PathBuf>,

    /// Client certificate for connections to node agents
    #[arg(long, value_name = "FILE")]
    pub kubelet_client_certificate: Option<PathBuf>,

    /// Private key of --kubelet-client-certificate
    #[arg(long, value_name = "FILE")]
    pub kubelet_client_key: Option<PathBuf>,

    /// CA that verifies the node agents' serving certificates
    #[arg(long, value_name = "FILE")]
    pub kubelet_certificate_authority: Option<PathBuf>,

    /// Client certificate for requests that are proxied to extension API servers
    #[arg(long, value_name = "FILE")]
    pub proxy_client_cert_file: Option<PathBuf>,

    /// Private key of --proxy-client-cert-file
    #[arg(long, value_name = "FILE")]
    pub proxy_client_key_file: Option<PathBuf>,

    /// CA with which extension API servers verify the proxy client certificate; it is published to
    /// them in a ConfigMap
    #[arg(long, value_name = "FILE")]
    pub requestheader_client_ca_file: Option<PathBuf>,

    /// Common names that the proxy client certificate may have
    #[arg(long, value_delimiter = ',', default_value = "front-proxy-client")]
    pub requestheader_allowed_names: Vec<String>,

    /// Concurrency limit for read-only requests; further requests are queued
    #[arg(long, default_value_t = 400)]
    pub max_requests_inflight: usize,

    /// Concurrency limit for mutating requests; further requests are queued
    #[arg(long, default_value_t = 200)]
    pub max_mutating_requests_inflight: usize,

    /// Directory on a disk for the unnamed, encrypted file that holds the cached objects for which
    /// there is no room in memory
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    pub scratch_dir: PathBuf,

    /// Memory from which the limits of the cluster's objects are derived [default: the machine's,
    /// or the limit of the server's cgroup]
    #[arg(long, value_name = "QUANTITY", value_parser = parse_memory)]
    pub machine_memory: Option<usize>,

    /// Number of threads that serve the REST API; 0 means one for each CPU
    #[arg(long, default_value_t = 0)]
    pub workers: usize,

    #[command(flatten)]
    pub telemetry: TelemetryOptions,

    /// Ports for Services of the types NodePort and LoadBalancer, with both ends.
    #[arg(long, value_name = "FIRST-LAST", default_value_t)]
    pub(crate) service_node_port_range: apiserver_registry::port_range::PortRange,

    #[command(flatten)]
    pub(crate) authentication: authentication::flags::Flags,

    #[command(flatten)]
    pub(crate) authorization: authorization::flags::Flags,

    #[command(flatten)]
    pub(crate) admission: apiserver_admission::flags::Flags,

    #[command(flatten)]
    pub(crate) encryption: encryption::flags::Flags,

    /// Start although other API servers could not read this one's Secrets, or this one theirs, as
    /// when encryption is turned off
    #[arg(long)]
    pub(crate) skip_encryption_check: bool,

    /// Only check whether a new API server with these flags and those of the store could read each
    /// other's Secrets
    #[arg(long)]
    pub(crate) compare_encryption: bool,

    /// Only write the objects of the standard input into the store, for `keelson import`
    #[arg(long, hide = true)]
    pub(crate) import: bool,

    #[command(flatten)]
    pub(crate) gate: gate::Flags,

    /// IP address that one of the API servers with this flag holds at a time, on its interface in
    /// the same subnet
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) virtual_ip: Option<std::net::IpAddr>,

    /// Where this server has routes to pods: `host`, or the file of a network namespace. Without
    /// it, webhooks, extension API servers and proxies reach pods only through their node agents
    #[arg(long, value_name = "host|PATH")]
    pub(crate) pod_network: Option<apiserver_cluster::settings::PodNetwork>,

    #[command(flatten)]
    pub(crate) monitoring: apiserver_listeners::monitoring::Flags,

    #[command(flatten)]
    pub(crate) history: apiserver_history::Flags,
}

impl Options {
    /// Returns the primary range of Services and, in a dual-stack cluster, that of the other
    /// address family.
    pub(crate) fn service_cidrs(&self) -> Result<(IpNet, Option<IpNet>), &'static str> {
        match self.service_cluster_ip_range[..] {
            [only] => Ok((only, None)),
            [first, second] if first.addr().is_ipv4() != second.addr().is_ipv4() => {
                Ok((first, Some(second)))
            }
            [_, _] => Err(
                "--service-cluster-ip-range[0] and --service-cluster-ip-range[1] must be of different IP family",
            ),
            _ => Err("--service-cluster-ip-range must not contain more than two entries"),
        }
    }

    /// `--advertise-address`, the bind address if pods can reach it, or the address that the host's
    /// default route uses.
    pub fn advertised(&self) -> IpAddr {
        self.advertise_address
            .or_else(|| {
                let address = self.bind_address;
                (!address.is_unspecified() && !address.is_loopback()).then_some(address)
            })
            .or_else(|| host_address(*self.service_cluster_ip_range.first()?))
            .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }
}

fn parse_memory(text: &str) -> Result<usize, &'static str> {
    let bytes = Quantity::from_value(&text.into())
        .ok()
        .and_then(|quantity| usize::try_from(quantity.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or("expected a quantity with its unit, such as 4Gi")
}

/// Asks the kernel which source address it would use in the family of the `kubernetes` Service;
/// nothing is sent.
fn host_address(services: IpNet) -> Option<IpAddr> {
    let (any, outside) = match services {
        IpNet::V4(_) => ("0.0.0.0:0", "192.0.2.1:9"),
        IpNet::V6(_) => ("[::]:0", "[2001:db8::1]:9"),
    };
    let socket = std::net::UdpSocket::bind(any).ok()?;
    socket.connect(outside).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then_some(address)
}
