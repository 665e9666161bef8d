//! The flags of the tunnel process. The supervisor sets them.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Parser;
use ipnet::IpNet;
use keelson_process::TelemetryOptions;

/// Encrypts the traffic between this node's pods and other nodes.
#[derive(Parser)]
#[command(name = keelson_mesh::PROCESS)]
#[group(skip)]
pub struct Options {
    /// Path to the kubeconfig for the API server's gRPC port.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Name of the Node.
    #[arg(long)]
    pub hostname_override: String,
    /// IP addresses of the node.
    #[arg(long, value_delimiter = ',', required = true)]
    pub node_ip: Vec<IpAddr>,
    /// IP address at which other sites reach this node, if it is not the node's own.
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,
    /// CIDR ranges of the cluster's pods.
    #[arg(long, value_delimiter = ',', required = true)]
    pub cluster_cidr: Vec<IpNet>,
    /// The bridge of the node's pods.
    #[arg(long)]
    pub cni_bridge: String,
    /// The agent's --runtime-dir.
    #[arg(long)]
    pub runtime_dir: PathBuf,
    /// Directory in which the key and the peers outlive a reboot.
    #[arg(long)]
    pub offline_cache_dir: Option<PathBuf>,
    /// The cluster's CA, for connections to and from relays.
    #[arg(long)]
    pub client_ca_file: PathBuf,
    /// The node's certificate.
    #[arg(long)]
    pub tls_cert_file: PathBuf,
    /// The key of the node's certificate.
    #[arg(long)]
    pub tls_private_key_file: PathBuf,
    /// Port on loopback for /healthz, /readyz and /metrics; 0 disables it.
    #[arg(long, default_value_t = 0)]
    pub healthz_port: u16,
    #[command(flatten)]
    pub telemetry: TelemetryOptions,
}

impl Options {
    pub fn is_behind_nat(&self) -> bool {
        keelson_mesh::is_overlay_address(&self.hostname_override, self.node_ip[0])
    }
}
