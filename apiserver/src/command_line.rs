//! The whole command line: [`Options`], and the flags of each part of a request's way that can be configured.

use clap::Parser;
use keelson_process::{BoxError, Process};

use crate::explain::Explain;
use crate::server::{self, Addresses, Security};
use crate::{Options, admission, authentication, authorization, encryption, listeners::gate};

/// Keelson's API server: the Kubernetes API on an etcd v3 store
#[derive(Debug, Clone, Parser)]
#[command(name = "apiserver", version)]
pub struct CommandLine {
    #[command(flatten)]
    pub(crate) options: Options,
    /// Ports for Services of the types NodePort and LoadBalancer, with both ends.
    #[arg(long, value_name = "FIRST-LAST", default_value_t)]
    service_node_port_range: crate::port_range::PortRange,
    #[command(flatten)]
    authentication: authentication::flags::Flags,
    #[command(flatten)]
    authorization: authorization::flags::Flags,
    #[command(flatten)]
    admission: admission::flags::Flags,
    #[command(flatten)]
    encryption: encryption::flags::Flags,
    #[command(flatten)]
    gate: gate::Flags,
    /// IP address that one of the API servers with this flag holds at a time, on its interface in the same subnet
    #[arg(long, value_name = "ADDRESS")]
    virtual_ip: Option<std::net::IpAddr>,
    #[command(flatten)]
    monitoring: crate::monitoring::Flags,
    #[command(flatten)]
    history: crate::history::Flags,
}

impl CommandLine {
    /// Serves until the process is asked to stop. `listening` is told the addresses, which matters where ports are chosen freely.
    pub async fn run(self, process: Process, listening: Box<dyn FnOnce(Addresses)>) -> Result<(), BoxError> {
        let mut security = Security {
            node_ports: self.service_node_port_range,
            authentication: self.authentication.load()?,
            authorization: self.authorization.load()?,
            admission: self.admission.load()?,
            encryption: self.encryption.load()?,
            gate: self.gate.load()?,
            virtual_ip: self.virtual_ip,
            relays: self.monitoring.relays(),
            history: self.history.load()?,
        };
        security.gate.explain = Explain::new(self.options.telemetry.trace_dir.as_deref());
        Ok(server::serve(self.options, security, process, listening).await?)
    }
}
