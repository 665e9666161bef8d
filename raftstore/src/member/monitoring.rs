//! Registers, refreshes and serves a member's metrics.

use std::sync::Arc;

use keelson_grpc::etcdserverpb::AlarmType;
use keelson_process::Process;
use keelson_process::identity::ClientAuth;

use super::sockets::{address, files};
use crate::Error;
use crate::options::Options;
use crate::raft::Consensus;

pub(super) async fn serve_metrics(options: &Options, process: &Process) -> Result<(), Error> {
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

pub(super) fn register_metrics(process: &Process, consensus: &Arc<Consensus>) {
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
