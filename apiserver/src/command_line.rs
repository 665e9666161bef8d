//! The whole command line: [`Options`], and the flags of each part of a request's way that can be configured.
//!
//! New flags go here, because `Options` is released with public fields and cannot grow.

use clap::{ArgMatches, Parser, error::ErrorKind};
use ipnet::IpNet;
use keelson_process::{BoxError, Process};

use crate::explain::Explain;
use crate::server::{self, Addresses, Security};
use crate::{Options, admission, authentication, authorization, encryption, listeners::gate};

/// Keelson's API server: the Kubernetes API on an etcd v3 store
#[derive(Debug, Clone, Parser)]
#[command(name = "apiserver", version = keelson_process::version::text())]
#[command(mut_args = |flag| if flag.get_id() == SERVICE_RANGES { flag.value_delimiter(',').help(SERVICE_RANGES_HELP) } else { flag })]
pub struct CommandLine {
    // Before `options`, which takes the first value and discards the rest.
    #[command(flatten)]
    second_service_cidr: SecondServiceCidr,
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
    /// Start although other API servers could not read this one's Secrets, or this one theirs, as when encryption is turned off
    #[arg(long)]
    skip_encryption_check: bool,
    /// Only check whether a new API server with these flags and those of the store could read each other's Secrets
    #[arg(long)]
    compare_encryption: bool,
    /// Only write the objects of the standard input into the store, for `keelson import`
    #[arg(long, hide = true)]
    import: bool,
    #[command(flatten)]
    gate: gate::Flags,
    /// IP address that one of the API servers with this flag holds at a time, on its interface in the same subnet
    #[arg(long, value_name = "ADDRESS")]
    virtual_ip: Option<std::net::IpAddr>,
    /// Where this server has routes to pods: `host`, or the file of a network namespace. Without it, webhooks, extension API servers and
    /// proxies reach pods only through their node agents
    #[arg(long, value_name = "host|PATH")]
    pod_network: Option<crate::reach::PodNetwork>,
    #[command(flatten)]
    monitoring: crate::monitoring::Flags,
    #[command(flatten)]
    history: crate::history::Flags,
}

const SERVICE_RANGES: &str = "service_cluster_ip_range";
const SERVICE_RANGES_HELP: &str = "CIDR range from which Services get their cluster IPs. For dual stack, one of each address family, the primary one first";

/// The second value of `--service-cluster-ip-range`, for which [`Options`] has no room.
#[derive(Debug, Clone)]
struct SecondServiceCidr(Option<IpNet>);

impl clap::FromArgMatches for SecondServiceCidr {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ranges: Vec<IpNet> = matches.get_many(SERVICE_RANGES).into_iter().flatten().copied().collect();
        let problem = match ranges[..] {
            [] | [_] => return Ok(Self(None)),
            [first, second] if first.addr().is_ipv4() != second.addr().is_ipv4() => return Ok(Self(Some(second))),
            [_, _] => {
                "--service-cluster-ip-range[0] and --service-cluster-ip-range[1] must be of different IP family\n"
            }
            _ => "--service-cluster-ip-range must not contain more than two entries\n",
        };
        Err(clap::Error::raw(ErrorKind::ValueValidation, problem))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl clap::Args for SecondServiceCidr {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

impl CommandLine {
    /// Serves until the process is asked to stop. `listening` is told the addresses, which matters where ports are chosen freely.
    pub async fn run(self, process: Process, listening: Box<dyn FnOnce(Addresses)>) -> Result<(), BoxError> {
        if self.compare_encryption && self.skip_encryption_check {
            return Ok(());
        }
        if self.compare_encryption {
            let store = server::open_store(&self.options, self.encryption.load()?, &process).await?;
            return Ok(crate::listeners::peer_encryption::before_joining(&store).await?);
        }
        if self.import {
            return crate::import::load(&server::open_store(&self.options, self.encryption.load()?, &process).await?)
                .await;
        }
        let mut security = Security {
            skips_encryption_check: self.skip_encryption_check,
            node_ports: self.service_node_port_range,
            second_service_cidr: self.second_service_cidr.0,
            authentication: self.authentication.load()?,
            authorization: self.authorization.load()?,
            admission: self.admission.load()?,
            encryption: self.encryption.load()?,
            gate: self.gate.load()?,
            virtual_ip: self.virtual_ip,
            pod_network: self.pod_network,
            relays: self.monitoring.relays(),
            history: self.history.load()?,
        };
        security.gate.explain = Explain::new(self.options.telemetry.trace_dir.as_deref());
        Ok(server::serve(self.options, security, process, listening).await?)
    }
}
