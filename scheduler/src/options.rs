//! The flags, under kube-scheduler's names.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Parser};
use keelson_process::TelemetryOptions;

use crate::configuration::Configuration;

/// Keelson's scheduler: assigns pods to nodes.
#[derive(Clone, Debug, Parser)]
#[command(name = "scheduler", version = keelson_process::version::text(), about)]
#[group(skip)]
pub struct Options {
    /// A KubeSchedulerConfiguration, or a YAML file that maps flag names to values. The command
    /// line takes precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Kubeconfig for the API server. Its server URL must name the gRPC port.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: PathBuf,

    /// IP address on which /healthz, /livez, /readyz and /metrics are served.
    #[arg(long, default_value = "127.0.0.1")]
    pub bind_address: IpAddr,

    /// Port for health checks and metrics; 0 disables them.
    #[arg(long, default_value_t = 10259)]
    pub secure_port: u16,

    /// Serving certificate for health checks and metrics. Without it they are served over plain
    /// HTTP.
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,

    /// Private key of the serving certificate.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,

    /// Schedule only while holding the Lease, so that one of several schedulers is active at a
    /// time.
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub leader_elect: bool,

    /// How long other schedulers wait after the Lease's last renewal before they take it over.
    #[arg(long, default_value = "15s", value_parser = duration)]
    pub leader_elect_lease_duration: Duration,

    /// How long the leader tries to renew the Lease before it stops leading.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub leader_elect_renew_deadline: Duration,

    /// Interval between attempts to acquire or renew the Lease.
    #[arg(long, default_value = "2s", value_parser = duration)]
    pub leader_elect_retry_period: Duration,

    /// Name of the Lease for leader election.
    #[arg(long, default_value = "kube-scheduler")]
    pub leader_elect_resource_name: String,

    /// Namespace of the Lease for leader election.
    #[arg(long, default_value = "kube-system")]
    pub leader_elect_resource_namespace: String,

    /// Schedule the pods with this spec.schedulerName. Profiles in a configuration file replace it.
    #[arg(long, default_value = "default-scheduler")]
    pub scheduler_name: String,

    /// What a KubeSchedulerConfiguration says beside flags.
    #[arg(skip)]
    pub configuration: Configuration,

    #[command(flatten)]
    pub telemetry: TelemetryOptions,
}

/// `1m30s`, `15s`, `500ms`, as Go writes durations.
pub fn duration(text: &str) -> Result<Duration, String> {
    let total = keelson_formats::durations::parse(text)?;
    match total.is_zero() {
        true => Err("a duration above zero is needed".to_owned()),
        false => Ok(total),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_gos() {
        assert_eq!(duration("15s"), Ok(Duration::from_secs(15)));
        assert_eq!(duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        for bad in ["", "15", "0s", "x", "1d"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn leader_election_can_be_turned_off() {
        let parse = |flags: &[&str]| {
            Options::try_parse_from([&["scheduler", "--kubeconfig=k"], flags].concat())
                .unwrap()
                .leader_elect
        };
        assert!(parse(&[]));
        assert!(parse(&["--leader-elect"]));
        assert!(!parse(&["--leader-elect=false"]));
    }
}
