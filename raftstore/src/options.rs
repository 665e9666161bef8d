//! The flags of `raftstore`: etcd's names and meanings wherever it has the same option.

use std::path::PathBuf;

use clap::{ArgAction, Parser, ValueEnum};
use keelson_process::TelemetryOptions;

/// Keelson's store: a replicated key-value store that serves etcd's v3 API.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "raftstore",
    version = keelson_process::version::text(),
    after_help = "See also `raftstore snapshot --help` and `raftstore recover --help`."
)]
#[group(skip)]
pub struct Options {
    /// YAML file that maps flag names to values. The command line takes precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Name of this member in --initial-cluster.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Directory for this member's data [default: NAME.raftstore in the working directory].
    #[arg(long)]
    pub data_dir: Option<PathBuf>,

    /// URLs to listen on for clients; unix:///PATH is a socket that only its owner may connect to.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set, default_value = "http://localhost:2379")]
    pub listen_client_urls: Vec<String>,
    /// Client URLs of this member to advertise in the member list.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set)]
    pub advertise_client_urls: Vec<String>,
    /// URLs to listen on for the other members.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set, default_value = "http://localhost:2380")]
    pub listen_peer_urls: Vec<String>,
    /// URLs at which the other members reach this one.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set, default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: Vec<String>,
    /// URLs (http or https) to serve /healthz, /livez, /readyz and /metrics on.
    #[arg(long, value_delimiter = ',', action = ArgAction::Set)]
    pub listen_metrics_urls: Vec<String>,

    /// Initial members of the cluster, as NAME=PEER_URL,... [default: only this member].
    #[arg(long)]
    pub initial_cluster: Option<String>,
    /// `new` bootstraps a cluster; `existing` joins one to which this member has been added (member
    /// add).
    #[arg(long, value_enum, default_value_t = InitialState::New)]
    pub initial_cluster_state: InitialState,
    /// Token that distinguishes clusters with the same URLs.
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,

    /// Milliseconds between a leader's heartbeats.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(10..=5_000))]
    pub heartbeat_interval: u64,
    /// Milliseconds without a leader after which an election begins; at least five heartbeats.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(50..=50_000))]
    pub election_timeout: u64,

    /// Size of the data in bytes above which the NOSPACE alarm is raised and writes that add data
    /// fail; 0 means 2 GiB.
    #[arg(long, default_value_t = 0)]
    pub quota_backend_bytes: u64,
    /// Free disk space in bytes below which the NOSPACE alarm is raised and writes that add data
    /// fail.
    #[arg(long, default_value_t = 64 << 20)]
    pub disk_reserve_bytes: u64,
    /// Size in bytes of the cache for stored records.
    #[arg(long, default_value_t = 24 << 20)]
    pub state_cache_bytes: u64,
    /// Number of log entries between two checkpoints. After a crash, up to this many are applied
    /// again.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub snapshot_count: u64,
    /// Number of log entries to keep before a checkpoint, so that a slightly lagging member needs
    /// no snapshot.
    #[arg(
        long,
        default_value_t = 2_000,
        alias = "experimental-snapshot-catchup-entries"
    )]
    pub snapshot_catchup_entries: u64,
    /// Maximum number of client connections. It is capped at half of the process's limit on open
    /// files.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub max_connections: u32,
    /// Maximum number of operations in a transaction.
    #[arg(long, default_value_t = 128)]
    pub max_txn_ops: usize,
    /// Maximum size of a request in bytes.
    #[arg(long, default_value_t = 1_572_864, value_parser = clap::value_parser!(u32).range(1..=4_194_304))]
    pub max_request_bytes: u32,
    /// Whether --auto-compaction-retention is a duration or a number of revisions.
    #[arg(long, value_enum, default_value_t = CompactionMode::Periodic)]
    pub auto_compaction_mode: CompactionMode,
    /// History to keep: a duration (5m, 1h; a plain number is hours) or a number of revisions. 0
    /// disables automatic compaction.
    #[arg(long, default_value = "0")]
    pub auto_compaction_retention: String,
    /// Interval between progress notifications on an idle watch that has requested them.
    #[arg(
        long,
        default_value = "10m",
        alias = "experimental-watch-progress-notify-interval"
    )]
    pub watch_progress_notify_interval: String,
    /// Close a watch stream whose client has not read its pending responses for this long. The
    /// client must watch again.
    #[arg(long, default_value = "1m")]
    pub watch_stall_timeout: String,

    /// Serving certificate for the client URLs.
    #[arg(long)]
    pub cert_file: Option<PathBuf>,
    /// Private key of --cert-file.
    #[arg(long)]
    pub key_file: Option<PathBuf>,
    /// CA that verifies client certificates.
    #[arg(long)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates signed by --trusted-ca-file. This is always on if that file is
    /// given.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub client_cert_auth: bool,
    /// Common names of the allowed client certificates [default: all that the CA has signed].
    #[arg(long, value_delimiter = ',', action = ArgAction::Set)]
    pub client_cert_allowed_cn: Vec<String>,

    /// Certificate for connections from and to the other members.
    #[arg(long)]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file.
    #[arg(long)]
    pub peer_key_file: Option<PathBuf>,
    /// CA that verifies the other members' certificates.
    #[arg(long)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require peer certificates signed by --peer-trusted-ca-file. This is always on if that file
    /// is given.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub peer_client_cert_auth: bool,
    /// Common names of the allowed peer certificates [default: all that the CA has signed].
    #[arg(long, value_delimiter = ',', action = ArgAction::Set)]
    pub peer_cert_allowed_cn: Vec<String>,

    /// File in which the member notes its ID and the other members. Outside --data-dir, it keeps a
    /// member whose disk did not mount from starting empty [default: record.json in --data-dir].
    #[arg(long, value_name = "FILE")]
    pub member_record: Option<PathBuf>,
    /// Vote and keep the data, but lead only until another member has caught up. The client URLs
    /// are advertised with the prefix `witness+`, so that clients do not take them for endpoints.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub witness: bool,

    #[command(flatten)]
    pub telemetry: TelemetryOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InitialState {
    New,
    Existing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CompactionMode {
    Periodic,
    Revision,
}

/// A time as etcd's flags write it: 90s, 5m, 1h30m.
pub fn duration(text: &str) -> Option<std::time::Duration> {
    // A bare 0 is a number of revisions or hours, where a flag takes those too.
    keelson_formats::durations::parse(text)
        .ok()
        .filter(|_| text != "0")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn times_are_read_as_etcd_writes_them() {
        let table = [
            ("10m", Some(600_000)),
            ("1h30m", Some(5_400_000)),
            ("250ms", Some(250)),
            ("5", None),
            ("", None),
            ("5d", None),
        ];
        for (text, milliseconds) in table {
            assert_eq!(
                duration(text),
                milliseconds.map(Duration::from_millis),
                "{text}"
            );
        }
    }

    #[test]
    fn the_flags_are_well_formed_and_take_etcds_spelling() {
        let options = Options::parse_from([
            "raftstore",
            "--name=a",
            "--client-cert-auth",
            "--peer-client-cert-auth=true",
            "--listen-client-urls=https://127.0.0.1:1,https://127.0.0.1:2",
            "--auto-compaction-mode=revision",
        ]);
        assert!(options.client_cert_auth && options.peer_client_cert_auth);
        assert_eq!(options.listen_client_urls.len(), 2);
        let twice = [
            "raftstore",
            "--listen-client-urls=http://a:1",
            "--listen-client-urls=http://b:2",
        ];
        let twice = twice.map(Into::into).to_vec();
        let options: Options =
            keelson_process::configuration::parse_from(twice).expect("the last one counts");
        assert_eq!(options.listen_client_urls, ["http://b:2"]);
    }
}
