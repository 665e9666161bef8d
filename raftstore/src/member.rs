//! One member, put together: disk, consensus, roles, listeners; and taken apart in the opposite
//! order.

mod monitoring;
mod sockets;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keelson_grpc::raft as wire;
use keelson_grpc::raft::command::Change;
use keelson_process::descriptors::raise_limit;
use keelson_process::supervision::{Spec, supervise};
use keelson_process::{Process, Shutdown, supervised};

use self::monitoring::{register_metrics, serve_metrics};
use self::sockets::{file, open_client_listeners, open_peer_listeners, peer_client_tls};
use crate::Error;
use crate::housekeeping::{Housekeeper, Retention};
use crate::listeners::{Entrance, Requests};
use crate::mvcc::Limits;
use crate::options::{CompactionMode, Options, duration};
use crate::promises::Promises;
use crate::raft::leases::{Expirer, Leases};
use crate::raft::{Consensus, Dialer, PeerService, Settings};
use crate::repair::{self, Opened, Opening, RecordFile, RepairService};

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
