//! The supervisor's own process, `keelson supervise`: it keeps the processes of the plan running,
//! and does the machine's chores.
//!
//! Keelson supervises its processes itself, so that it needs no systemd.

mod boot;
pub mod conditions;
pub mod encryption;
mod fencing;
pub mod pod_traffic;
mod restarts;
pub mod second_family;
mod shared_network;
mod stopping;
mod surveillance;
mod trial_relay;
mod watchdog;

pub use boot::boot;
use futures::future::{BoxFuture, LocalBoxFuture};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::plan::{Stage, gateway};
use keelson_machine::processes::supervisor::NAME;
use keelson_machine::processes::{Record, end_of_kind, supervisor};
use keelson_machine::store::room;
use keelson_machine::{files, host, plan};
use keelson_membership::certs::revocation_files::RevocationFile;
use keelson_membership::certs::{handover, renewal};
use keelson_membership::join::listener;
use keelson_membership::{fleet, incarnation};
use keelson_process::{liveness, next_poll, supervised, supervision};
use keelson_terminal::{Error, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
pub use stopping::{
    SHORT_GRACE, check_no_container_is_left, end_containers, stop, stop_agents, update_standbys,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::{manifests, runtime};

/// As in the systemd unit.
const OPEN_FILES: u64 = 1 << 20;

/// The loop that has backups taken. The binary passes it in, because the crate of backups builds on
/// this one.
pub type Backups = fn(&Layout) -> BoxFuture<'_, ()>;

/// The supervisor's life: ends on SIGTERM or SIGINT after it has ended its processes.
///
/// It is boxed so that it is compiled and optimized here, and not in the crate that awaits it.
#[inline(never)]
pub fn run(layout: Layout, backups: Backups) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(supervise(layout, backups))
}

async fn supervise(layout: Layout, backups: Backups) -> Result<()> {
    let facts = host::facts();
    let Some(_lock) = supervisor::lock(&layout)? else {
        return Err(Error::new("a supervisor runs for this cluster already"));
    };
    let failed = |error: std::io::Error| Error::tried("listen for signals", error);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut reload = signal(SignalKind::hangup()).map_err(failed)?;
    files::remove(&layout.actors(NAME))?;
    supervision::report_to(layout.actors(NAME)).map_err(failed)?;
    // Only now: who finds the record sends signals.
    Record::of_this_process().save(&layout, NAME)?;
    limit_open_files();
    keelson_process::spawn(show_liveness(layout.clone()));
    incarnation::inquire_before_start(&layout, &Cluster::demand(&layout)?).await;
    let mut running_chores: Option<tokio::task::JoinHandle<()>> = None;
    loop {
        let cluster = Cluster::load(&layout)?.ok_or_else(|| {
            Error::new("there is no cluster here").hint("make one with `keelson up`")
        })?;
        if incarnation::successor(&layout, &cluster)?.is_some() {
            running_chores.take().inspect(|chores| chores.abort());
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = reload.recv() => continue,
                () = supervised!("superseded", fencing::stay_stopped(&layout, &cluster, &facts)) => {}
            }
            return stop(&layout, &cluster, &facts).await;
        }
        if !cluster.is_trial {
            running_chores.get_or_insert_with(|| {
                keelson_process::spawn(chores(layout.clone(), cluster.clone(), backups))
            });
        }
        let has_pods = !cluster.is_trial && !cluster.is_witness;
        if has_pods && let Err(error) = host::udev::hide_block_volumes(cluster.slot) {
            tracing::warn!(%error, "udev may examine what pods write to block volumes");
        }
        end_unplanned(&layout, &cluster, &facts).await;
        let (stage, stages) = watch::channel(None::<Stage>);
        let has_real_store = cluster.has_store() && !cluster.is_trial;
        let lacks_revocations = has_real_store && RevocationFile::Pending.exists(&layout);
        let tasks: Vec<_> = plan::processes(&cluster, &layout, &facts)
            .into_iter()
            .filter(|spec| !lacks_revocations || spec.stage == Stage::Store)
            .map(|spec| {
                (
                    spec.stage,
                    keelson_process::spawn(restarts::keep(layout.clone(), spec, stages.clone())),
                )
            })
            .collect();
        let own = (layout.clone(), cluster.clone(), facts.clone());
        let listener = move || listener::serve(own.0.clone(), own.1.clone(), own.2.clone());
        let listener =
            keelson_process::spawn(async move { supervised!("join-listener", listener()).await });
        let address = plan::host_address(&cluster, &facts);
        let stop = tokio::select! {
            _ = terminate.recv() => true,
            _ = interrupt.recv() => true,
            () = supervised!("certificates", renewal::keep(&layout, &cluster)), if !cluster.is_trial => false,
            _ = reload.recv() => false,
            () = supervised!("revocations", handover::deliver_pending(&layout)), if lacks_revocations => false,
            () = supervised!("revocations", handover::keep_copy(&layout, &cluster)), if has_real_store && !lacks_revocations => false,
            () = supervised!("server-list", surveillance::keep(&layout, &cluster)) => false,
            () = supervised!("firewall", pod_traffic::keep(&layout, &cluster, address)), if has_pods => false,
            () = supervised!("process-reports", conditions::report_processes(&layout, &cluster)), if has_pods => false,
            () = supervised!("incarnation", incarnation::keep(&layout, &cluster)), if !cluster.is_trial => false,
            () = supervised!("trial-relay", trial_relay::relay(&cluster)), if cluster.is_trial => false,
        };
        listener.abort();
        // Its port has to be free for the next one.
        let _ = listener.await;
        if !stop {
            // The processes run on; the next round takes them up, or replaces those whose arguments
            // changed. One that is just being started is waited for, or there would be two.
            tasks.iter().for_each(|(_, task)| task.abort());
            for (_, task) in tasks {
                let _ = task.await;
            }
            continue;
        }
        tracing::info!("stopping the cluster's processes");
        let mut tasks = tasks;
        tasks.sort_by_key(|(stage, _)| *stage);
        while let Some(current) = tasks.first().map(|(stage, _)| *stage) {
            let _ = stage.send(Some(current));
            let rest = tasks
                .iter()
                .position(|(other, _)| *other != current)
                .unwrap_or(tasks.len());
            for (_, task) in tasks.drain(..rest) {
                let _ = task.await;
            }
        }
        return files::remove(&layout.process_record(NAME));
    }
}

/// Ends the gateways and the tunnels that have been switched off.
async fn end_unplanned(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) {
    end_of_kind(layout, cluster, facts, gateway::NAME, |node| {
        gateway::runs_on(cluster, node)
    })
    .await;
    if !cluster.networking.is_encrypted() {
        end_of_kind(layout, cluster, facts, keelson_mesh::PROCESS, |_| false).await;
        if let Err(error) = host::wireguard::remove(layout, cluster).await {
            tracing::error!(%error, "what is left of the encrypted network may block the traffic of pods");
        }
    }
}

/// Processes and containers inherit the limit, which must not depend on the shell that typed `up`.
/// Without CAP_SYS_RESOURCE the hard limit is the most there is.
fn limit_open_files() {
    let up_to = |limit| setrlimit(Resource::RLIMIT_NOFILE, limit, limit);
    if let Err(error) = up_to(OPEN_FILES).or_else(|_| up_to(getrlimit(Resource::RLIMIT_NOFILE)?.1))
    {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

/// The supervisor has one thread for all of its loops, so any of them that blocks silences these
/// two.
async fn show_liveness(layout: Layout) {
    let socket = layout.liveness_socket(NAME);
    tokio::join!(
        supervised!("liveness", liveness::serve(&socket)),
        supervised!("watchdog", watchdog::keep(&layout))
    );
}

/// What does not hang on the plan.
async fn chores(layout: Layout, cluster: Cluster, backups: Backups) {
    let own_log = || async {
        loop {
            next_poll(restarts::LOG_CHECK).await;
            restarts::bound_log(&layout, NAME);
        }
    };
    let of_node = async {
        if !cluster.is_witness {
            tokio::join!(
                supervised!("backups", backups(&layout)),
                supervised!("containerd-files", runtime::keep(&layout)),
                supervised!("manifests", manifests::keep(&layout)),
            );
        }
    };
    let of_server = async {
        if cluster.is_server() {
            supervised!("machine-queries", fleet::channel::serve_api_server(&layout)).await;
        }
    };
    tokio::join!(
        of_node,
        of_server,
        supervised!("disk-space", room::keep(&layout)),
        supervised!("log-rotation", own_log()),
        supervised!("rollouts", fleet::resume_tasks(&layout)),
    );
}
