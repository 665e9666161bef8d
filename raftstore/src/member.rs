//! One member, put together: disk, consensus, roles, listeners; and taken apart in the opposite
//! order.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keelson_grpc::etcdserverpb::AlarmType;
use keelson_grpc::raft as wire;
use keelson_grpc::raft::command::Change;
use keelson_process::descriptors::raise_limit;
use keelson_process::identity::{ClientAuth, TlsFiles};
use keelson_process::supervision::{Spec, supervise};
use keelson_process::{Process, Shutdown, supervised};

use crate::housekeeping::{Housekeeper, Retention};
use crate::listeners::{
    Endpoint, EndpointTls, Entrance, Guests, Handler, ListenAddress, Requests, Services, listen,
};
use crate::mvcc::Limits;
use crate::options::{CompactionMode, Options, duration};
use crate::promises::Promises;
use crate::raft::leases::{Expirer, Leases};
use crate::raft::{Consensus, Dialer, PeerService, PeerTls, Settings};
use crate::repair::{self, Opened, Opening, RecordFile, RepairService};
use crate::{Error, watch};

const DEFAULT_QUOTA: u64 = 2 << 30;
/// Connections at the peer listener, at most, and no more than an eighth of the files that may be
/// open: each of the others has a few.
const PEER_CONNECTIONS: usize = 256;
const LEASE_TURN: Duration = Duration::from_millis(500);
const HOUSEKEEPING_TURN: Duration = Duration::from_secs(1);

/// Runs a member until the process is asked to end, or until it can go on no longer.
pub async fn run(options: Options, process: Process) -> Result<(), Error> {
    let consensus = match start(options, &process).await {
        // It was told to stop before it took part.
        Err(Error::Stopped) => return Ok(()),
        started => started?,
    };
    until_ended(&consensus, &process.shutdown).await
}

/// Starts a member and returns when clients can use it.
async fn start(options: Options, process: &Process) -> Result<Arc<Consensus>, Error> {
    let ready = process.health.check("store");
    serve_metrics(&options, process).await?;
    let data_dir = options
        .data_dir
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("{}.raftstore", options.name)));
    let peer_tls = peer_client_tls(&options)?;
    let record = RecordFile::open(
        options
            .member_record
            .clone()
            .unwrap_or_else(|| data_dir.join("record.json")),
    )?;
    let entrance = Entrance::default();
    let descriptors = usize::try_from(raise_limit()).unwrap_or(usize::MAX);
    let promises = Promises::new();
    open_peer_listeners(
        &options,
        &entrance,
        &promises,
        descriptors,
        &process.shutdown,
    )
    .await?;
    tracing::info!(name = options.name, data_dir = %data_dir.display(), "checking the data");
    let opening = Opening {
        options: &options,
        data_dir: data_dir.clone(),
        record: &record,
        entrance: &entrance,
        tls: peer_tls.clone(),
    };
    let Opened {
        identity,
        instance,
        founders,
        log,
        machine,
    } = tokio::select! {
        opened = opening.open() => opened?,
        () = process.shutdown.begun() => return Err(Error::Stopped),
    };
    tracing::info!(
        name = identity.name,
        member = format!("{:x}", identity.member_id),
        cluster = format!("{:x}", identity.cluster_id),
        "starting"
    );
    let dialer = Dialer::new(identity.cluster_id, peer_tls);
    let is_new = log.is_empty();
    let settings = Settings {
        id: identity.member_id,
        heartbeat: Duration::from_millis(options.heartbeat_interval),
        election_timeout: Duration::from_millis(
            options.election_timeout.max(5 * options.heartbeat_interval),
        ),
        max_request_bytes: options.max_request_bytes as usize,
        quota: if options.quota_backend_bytes == 0 {
            DEFAULT_QUOTA
        } else {
            options.quota_backend_bytes
        },
        kept_entries: options.snapshot_catchup_entries,
    };
    let consensus = Consensus::start(settings, log, machine, dialer).await?;
    if options.witness {
        consensus.act_as_witness();
    }
    consensus.watch_for_leader_exit();
    register_metrics(process, &consensus);
    let leases = Leases::new(consensus.clone());
    entrance.open(
        PeerService::service(consensus.clone(), leases.clone()),
        RepairService::server(consensus.clone()),
    );
    let (own, file) = (consensus.clone(), record.clone());
    spawn_until_shutdown(process, async move {
        supervised!("member-record", file.follow(&own, instance)).await
    });
    if let Some(founders) = founders.filter(|_| is_new) {
        consensus.initialize(founders).await?;
    }
    let retention = retention(&options)?;

    // What was acknowledged before a restart must be visible before anybody asks.
    tokio::select! {
        recovered = recover(&consensus) => recovered?,
        cause = consensus.failed() => return Err(Error::Consensus(cause)),
        () = process.shutdown.begun() => return Ok(consensus),
    }
    spawn_until_shutdown(process, promises.open(consensus.clone()));
    record.update(&consensus, instance).await;
    let own = consensus.clone();
    spawn_until_shutdown(process, async move {
        supervised!("comparison", async {
            repair::finish(&own, &record, &data_dir).await;
            repair::compare_regularly(&own, &record).await
        })
        .await
    });
    start_actors(process, &options, retention, &consensus, &leases);
    let limits = Limits {
        max_txn_ops: options.max_txn_ops,
        max_request_bytes: options.max_request_bytes as usize,
    };
    let requests = Arc::new(Requests::new(consensus.clone(), leases, limits));
    let client_addresses =
        open_client_listeners(&options, &requests, descriptors, &process.shutdown).await?;
    let attributes = wire::MemberAttributes {
        id: consensus.id(),
        name: options.name.clone(),
        client_urls: consensus.advertised(client_urls(&options)),
    };
    let (own, shutdown) = (consensus.clone(), process.shutdown.clone());
    keelson_process::spawn(async move {
        supervised!("introduction", introduce(&own, &attributes, &shutdown)).await
    });
    ready.set_ok();
    tracing::info!(?client_addresses, "ready for clients");
    Ok(consensus)
}

/// A task that went on would keep the database open.
fn spawn_until_shutdown(process: &Process, task: impl Future<Output = ()> + Send + 'static) {
    let shutdown = process.shutdown.clone();
    keelson_process::spawn(async move { shutdown.token().run_until_cancelled(task).await });
}

/// Waits for the end and takes the member apart in order.
async fn until_ended(consensus: &Consensus, shutdown: &Shutdown) -> Result<(), Error> {
    let outcome = tokio::select! {
        () = shutdown.begun() => Ok(()),
        cause = consensus.failed() => Err(Error::Consensus(cause)),
    };
    shutdown.begin();
    consensus.stop().await;
    let machine = consensus.machine().clone();
    if outcome.is_ok()
        && let Ok(Err(error)) = keelson_process::spawn_blocking(move || machine.checkpoint()).await
    {
        tracing::warn!(%error, "the last checkpoint failed; the log has everything");
    }
    outcome
}

async fn recover(consensus: &Consensus) -> Result<(), Error> {
    consensus.recovered().await?;
    while let Err(rejection) = crate::raft::skip_revisions(consensus).await {
        tracing::warn!(error = %rejection, "cannot skip the revisions that a crash may have lost, trying again");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn start_actors(
    process: &Process,
    options: &Options,
    retention: Retention,
    consensus: &Arc<Consensus>,
    leases: &Leases,
) {
    let expired_leases = leases.clone();
    let expirer = supervise(
        process,
        Spec::new("lease-expirer").mailbox_capacity(1),
        move || Expirer::new(expired_leases.clone()),
    );
    let (housekeeper_consensus, checkpoint_entries) = (consensus.clone(), options.snapshot_count);
    let housekeeper = supervise(
        process,
        Spec::new("housekeeper").mailbox_capacity(1),
        move || Housekeeper::new(housekeeper_consensus.clone(), retention, checkpoint_entries),
    );
    for (inbox, turn) in [(expirer, LEASE_TURN), (housekeeper, HOUSEKEEPING_TURN)] {
        let shutdown = process.shutdown.clone();
        keelson_process::spawn(async move {
            supervised!("timer", async {
                while shutdown
                    .token()
                    .run_until_cancelled(keelson_process::next_poll(turn))
                    .await
                    .is_some()
                {
                    // A turn that is still under way makes the next one needless.
                    let _ = inbox.try_send(());
                }
            })
            .await
        });
    }
}

fn retention(options: &Options) -> Result<Retention, Error> {
    let text = options.auto_compaction_retention.as_str();
    let revisions = |text: &str| {
        text.parse::<u32>()
            .ok()
            .map(|kept| Retention::Revisions(kept.into()))
    };
    let time = |text: &str| match text.parse::<u64>() {
        Ok(hours) => Some(Retention::Time(Duration::from_secs(
            hours.saturating_mul(3600),
        ))),
        Err(_) => duration(text).map(Retention::Time),
    };
    let retention = match options.auto_compaction_mode {
        _ if text.is_empty() => Some(Retention::Everything),
        CompactionMode::Revision => revisions(text),
        CompactionMode::Periodic => time(text),
    };
    match retention {
        Some(Retention::Revisions(0) | Retention::Time(Duration::ZERO)) => {
            Ok(Retention::Everything)
        }
        Some(retention) => Ok(retention),
        None => Err(Error::Options(format!(
            "--auto-compaction-retention: invalid value {text:?}: expected a duration such as 30m, or a number"
        ))),
    }
}

/// Tells the others this member's name and where its clients go, as soon as somebody can be told.
async fn introduce(
    consensus: &Arc<Consensus>,
    attributes: &wire::MemberAttributes,
    shutdown: &Shutdown,
) {
    while !shutdown.has_begun() {
        let known = consensus
            .machine()
            .state()
            .members
            .get(&attributes.id)
            .is_some_and(|known| **known == *attributes);
        if known {
            return;
        }
        let command = wire::Command {
            change: Some(Change::Member(attributes.clone())),
        };
        if let Err(rejection) = consensus.propose(command).await {
            tracing::debug!(error = %rejection, "cannot publish this member's name and client URLs yet");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

fn client_urls(options: &Options) -> Vec<String> {
    let given = &options.advertise_client_urls;
    if !given.is_empty() {
        return given.clone();
    }
    // A file is for this machine alone.
    options
        .listen_client_urls
        .iter()
        .filter(|url| file(url).is_none())
        .cloned()
        .collect()
}

/// The path in a URL that names a socket in the file system.
fn file(url: &str) -> Option<&Path> {
    url.strip_prefix("unix://").map(Path::new)
}

/// A URL of the flags: whether it is https, and where the listener is.
fn address_of(url: &str) -> Result<(bool, ListenAddress), Error> {
    match file(url) {
        Some(path) if path.is_absolute() => Ok((false, ListenAddress::File(path.to_owned()))),
        Some(_) => Err(Error::Options(format!(
            "cannot listen on {url:?}: a path must follow, as in unix:///run/x"
        ))),
        None => address(url).map(|(secure, address)| (secure, ListenAddress::Address(address))),
    }
}

/// A URL of the flags that is no file: whether it is https, and the address to bind.
fn address(url: &str) -> Result<(bool, SocketAddr), Error> {
    let invalid = |why: &str| Error::Options(format!("cannot listen on {url:?}: {why}"));
    let (secure, rest) = match (url.strip_prefix("https://"), url.strip_prefix("http://")) {
        (Some(rest), _) => (true, rest),
        (_, Some(rest)) => (false, rest),
        _ => {
            return Err(invalid(
                "it must begin with http:// or https:// (or unix://, for clients)",
            ));
        }
    };
    let rest = rest.trim_end_matches('/');
    let resolved = std::net::ToSocketAddrs::to_socket_addrs(rest)
        .map_err(|error| invalid(&error.to_string()))?;
    // localhost may be both; etcd takes the IPv4 one.
    let mut addresses: Vec<SocketAddr> = resolved.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
        .into_iter()
        .next()
        .map(|address| (secure, address))
        .ok_or_else(|| invalid("it has no address"))
}

fn files(
    ca: Option<&Path>,
    certificate: Option<&Path>,
    key: Option<&Path>,
    which: &str,
) -> Result<Option<TlsFiles>, Error> {
    match (ca, certificate, key) {
        (None, None, None) => Ok(None),
        (Some(ca), Some(certificate), Some(key)) => Ok(Some(TlsFiles::new(ca, certificate, key))),
        _ => Err(Error::Options(format!(
            "--{which}cert-file, --{which}key-file and --{which}trusted-ca-file must be given together"
        ))),
    }
}

fn peer_files(options: &Options) -> Result<Option<TlsFiles>, Error> {
    let (ca, certificate) = (
        options.peer_trusted_ca_file.as_deref(),
        options.peer_cert_file.as_deref(),
    );
    files(ca, certificate, options.peer_key_file.as_deref(), "peer-")
}

fn peer_client_tls(options: &Options) -> Result<Option<PeerTls>, Error> {
    let Some(files) = peer_files(options)? else {
        return Ok(None);
    };
    let mut config = files.client_config()?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(config)))
}

fn endpoint_tls(files: Option<TlsFiles>, allowed: &[String]) -> Result<Option<EndpointTls>, Error> {
    let Some(files) = files else { return Ok(None) };
    let mut config = files.server_config(ClientAuth::Required)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(EndpointTls {
        config: Arc::new(config),
        allowed: allowed.to_vec(),
        guests: None,
    }))
}

async fn open_listeners(
    name: &'static str,
    urls: &[String],
    tls: Option<EndpointTls>,
    handler: &impl Handler,
    most_connections: usize,
    shutdown: &Shutdown,
) -> Result<Vec<SocketAddr>, Error> {
    let mut bound = Vec::new();
    let slots = Arc::new(tokio::sync::Semaphore::new(most_connections));
    for url in urls {
        let (secure, address) = address_of(url)?;
        let tls = match (secure, &tls) {
            (false, _) => None,
            (true, Some(tls)) => Some(tls.clone()),
            (true, None) => {
                return Err(Error::Options(format!(
                    "{url} needs certificate, key and CA files"
                )));
            }
        };
        let endpoint = Endpoint {
            name,
            address,
            tls,
            slots: slots.clone(),
        };
        let listening = listen(endpoint, handler.clone(), shutdown.clone()).await;
        bound.extend(listening.map_err(|source| Error::Listen {
            url: url.clone(),
            source,
        })?);
    }
    Ok(bound)
}

async fn open_peer_listeners(
    options: &Options,
    entrance: &Entrance,
    promises: &Arc<Promises>,
    descriptors: usize,
    shutdown: &Shutdown,
) -> Result<(), Error> {
    let tls = endpoint_tls(peer_files(options)?, &options.peer_cert_allowed_cn)?;
    let tls = tls.map(|tls| EndpointTls {
        guests: Some(Guests::new(promises.clone(), descriptors / 4)),
        ..tls
    });
    let most_connections = PEER_CONNECTIONS.min(descriptors / 8);
    if let Some(url) = options
        .listen_peer_urls
        .iter()
        .find(|url| file(url).is_some())
    {
        return Err(Error::Options(format!(
            "{url}: members reach each other by http:// or https://"
        )));
    }
    open_listeners(
        "peer",
        &options.listen_peer_urls,
        tls,
        entrance,
        most_connections,
        shutdown,
    )
    .await
    .map(drop)
}

async fn open_client_listeners(
    options: &Options,
    requests: &Arc<Requests>,
    descriptors: usize,
    shutdown: &Shutdown,
) -> Result<Vec<SocketAddr>, Error> {
    let (ca, certificate) = (
        options.trusted_ca_file.as_deref(),
        options.cert_file.as_deref(),
    );
    let files = files(ca, certificate, options.key_file.as_deref(), "")?;
    let tls = endpoint_tls(files, &options.client_cert_allowed_cn)?;
    let time = |flag: &str, text: &String| {
        let time = duration(text).filter(|time| !time.is_zero());
        time.ok_or_else(|| {
            Error::Options(format!(
                "--{flag}: invalid value {text:?}: expected a duration such as 90s or 1h30m"
            ))
        })
    };
    let header = requests.clone();
    let settings = watch::Settings {
        progress_interval: time(
            "watch-progress-notify-interval",
            &options.watch_progress_notify_interval,
        )?,
        timeout: time("watch-stall-timeout", &options.watch_stall_timeout)?,
        fragment_bytes: options.max_request_bytes as usize,
        knows_own_changes: false,
        header: Arc::new(move |revision| header.header(revision)),
    };
    let services = Services::new(requests, settings);
    // The rest is for the peers, and for the files of the log and of the state.
    let most_connections = (options.max_connections as usize).min(descriptors / 2);
    open_listeners(
        "client",
        &options.listen_client_urls,
        tls,
        &services,
        most_connections,
        shutdown,
    )
    .await
}

async fn serve_metrics(options: &Options, process: &Process) -> Result<(), Error> {
    for url in &options.listen_metrics_urls {
        let (secure, address) = address(url)?;
        let tls = if secure {
            let (ca, certificate) = (
                options.trusted_ca_file.as_deref(),
                options.cert_file.as_deref(),
            );
            let files = files(ca, certificate, options.key_file.as_deref(), "")?;
            let files = files.ok_or_else(|| {
                Error::Options(format!("{url} needs certificate, key and CA files"))
            })?;
            Some(files.server_config(ClientAuth::Optional)?)
        } else {
            None
        };
        let served = process
            .health
            .serve(address, tls, process.shutdown.clone())
            .await;
        served.map_err(|source| Error::Listen {
            url: url.clone(),
            source,
        })?;
    }
    Ok(())
}

fn register_metrics(process: &Process, consensus: &Arc<Consensus>) {
    let metrics = &process.metrics;
    let progress = consensus.log().progress();
    metrics.register(
        "log_syncs",
        "Number of fdatasync calls on the Raft log",
        progress.syncs.clone(),
    );
    metrics.register(
        "log_entries",
        "Number of Raft log entries synced to disk",
        progress.entries.clone(),
    );
    metrics.register(
        "log_purged",
        "Index of the last entry that was purged from the Raft log",
        progress.purged.clone(),
    );
    let hub = consensus.machine().hub();
    metrics.register("watch_streams", "Open watch streams", hub.streams.clone());
    metrics.register("watches", "Open watches", hub.watches.clone());
    // Weak, or the database would stay open for as long as the process's frame lives.
    let consensus = Arc::downgrade(consensus);
    metrics.on_scrape(move || {
        consensus
            .upgrade()
            .iter()
            .for_each(|consensus| refresh_metrics(consensus))
    });
}

fn refresh_metrics(consensus: &Consensus) {
    use crate::metrics::*;
    let (leadership, state) = (consensus.leadership(), consensus.machine().state());
    HAS_LEADER.set(&[], u8::from(leadership.leader.is_some()).into());
    IS_LEADER.set(&[], u8::from(leadership.is_leader).into());
    IS_LEARNER.set(&[], u8::from(leadership.is_learner).into());
    COMMITTED.set(&[], consensus.committed_index() as f64);
    APPLIED.set(&[], state.applied_index() as f64);
    QUOTA.set(&[], consensus.settings().quota as f64);
    SIZE_IN_USE.set(&[], state.live_bytes as f64);
    state
        .storage
        .size_on_disk()
        .into_iter()
        .for_each(|size| SIZE.set(&[], size as f64));
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt] {
        let raised = state
            .alarms
            .iter()
            .filter(|(_, raised)| *raised == alarm as i32)
            .count();
        ALARMS.set(&[alarm.as_str_name()], raised as f64);
    }
    // These are shown before anything has happened.
    LEADER_CHANGES.with(&[]);
    PROPOSALS_FAILED.with(&[]);
    PROPOSALS_PENDING.with(&[]);
    STATE_SYNC.with(&[]);
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn retentions_are_read_as_etcd_reads_them() {
        let hours = |hours: u64| Some(Retention::Time(Duration::from_secs(hours * 3600)));
        let table = [
            ("periodic", "", Some(Retention::Everything)),
            ("periodic", "0", Some(Retention::Everything)),
            ("periodic", "0s", Some(Retention::Everything)),
            ("periodic", "1", hours(1)),
            ("periodic", "24h", hours(24)),
            (
                "periodic",
                "1s",
                Some(Retention::Time(Duration::from_secs(1))),
            ),
            ("periodic", "-1", None),
            ("periodic", "soon", None),
            ("revision", "0", Some(Retention::Everything)),
            ("revision", "1000", Some(Retention::Revisions(1000))),
            ("revision", "1h", None),
            ("revision", "-1", None),
        ];
        for (mode, text, expected) in table {
            let mode_flag = format!("--auto-compaction-mode={mode}");
            let retention_flag = format!("--auto-compaction-retention={text}");
            let options = Options::parse_from(["raftstore", &mode_flag, &retention_flag]);
            assert_eq!(retention(&options).ok(), expected, "{mode} {text}");
        }
    }
}
