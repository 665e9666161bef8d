//! The supervisor's own process, `keelson supervise`.

use std::fs::OpenOptions;
use std::time::Duration;

use keelson_process::{SocketStore, supervised, supervision};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;

use super::child::Child;
use super::launch::{end, lock};
use super::{NAME, Record};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::firewall;
use crate::layout::Layout;
use crate::plan::{self, ProcessSpec, Stage};
use crate::surveillance;
use crate::{backup, certs, images, incarnation, runtime_repair, trial};

const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const LAST_BACKOFF: Duration = Duration::from_secs(10);
/// A process that ran this long was well: its next restart is quick again.
const STEADY: Duration = Duration::from_secs(30);
/// When a gateway's restart takes longer, its ports are closed, so that clients go elsewhere.
const PORTS_KEPT: Duration = Duration::from_secs(1);
const GRACE: Duration = Duration::from_secs(15);
const BINARY_CHECK: Duration = Duration::from_secs(3);
/// As in the systemd unit.
const OPEN_FILES: u64 = 1 << 20;
const LOG_LIMIT: u64 = 16 << 20;
const LOG_CHECK: Duration = Duration::from_secs(20);

/// Ends a process that runs another program than it should; the supervisor starts the right one.
pub async fn end_if_outdated(layout: &Layout, process: &ProcessSpec) {
    if let Some((child, _)) = Child::adopt(layout, process).filter(|(_, record)| !record.runs(&process.program)) {
        child.stop(GRACE).await;
    }
}

/// Ends a process; the supervisor starts it again.
pub async fn end_process(layout: &Layout, process: &ProcessSpec) {
    if let Some((child, _)) = Child::adopt(layout, process) {
        child.stop(GRACE).await;
    }
}

/// Ends the gateways that are not `kept`, and removes their records.
pub async fn end_gateways(layout: &Layout, cluster: &Cluster, facts: &plan::Facts, kept: impl Fn(&str) -> bool) {
    for process in plan::possible_processes(cluster, layout, facts) {
        if process.is("gateway") && !kept(process.owner()) {
            end_process(layout, &process).await;
            let _ = crate::files::remove(&layout.process_record(&process.name));
        }
    }
}

/// Ends the supervisor without its processes, then the node agents, so that containers can be ended for good.
pub async fn stop_agents(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) {
    end(layout).await;
    for process in plan::processes(cluster, layout, facts).iter().filter(|process| process.is("nodeagent")) {
        end_process(layout, process).await;
    }
}

/// Stops every process that the supervisor left, in order. Returns when all have ended.
pub async fn stop(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) -> Result<()> {
    stop_processes(layout, cluster, facts).await?;
    crate::files::remove(&layout.process_record(NAME))
}

/// The same for a supervisor that goes on.
pub async fn stop_processes(layout: &Layout, cluster: &Cluster, facts: &plan::Facts) -> Result<()> {
    let mut processes = plan::possible_processes(cluster, layout, facts);
    processes.sort_by_key(|process| process.stage);
    for process in processes {
        end_process(layout, &process).await;
        note_stop(layout, &process);
        crate::files::remove(&layout.process_record(&process.name))?;
    }
    Ok(())
}

fn note_stop(layout: &Layout, process: &ProcessSpec) {
    if process.is("containerd") {
        runtime_repair::note_stop(layout, process.owner());
    }
}

/// The supervisor's life: ends on SIGTERM or SIGINT after it has ended its processes.
/// `listener` lets other machines join, and `stay_stopped` is all that there is to do on a superseded server.
pub async fn run<Listening: Future<Output = ()> + Send + 'static>(
    layout: Layout,
    facts: plan::Facts,
    listener: fn(Layout, Cluster, plan::Facts) -> Listening,
    stay_stopped: impl AsyncFn(&Layout, &Cluster, &plan::Facts),
) -> Result<()> {
    let Some(_lock) = lock(&layout)? else {
        return Err(Error::new("a supervisor runs for this cluster already"));
    };
    let failed = |error: std::io::Error| Error::tried("listen for signals", error);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut reload = signal(SignalKind::hangup()).map_err(failed)?;
    crate::files::remove(&layout.actors(NAME))?;
    supervision::report_to(layout.actors(NAME)).map_err(failed)?;
    // Only now: who finds the record sends signals.
    Record::of_this_process().save(&layout, NAME)?;
    limit_open_files();
    incarnation::inquire_before_start(&layout, &Cluster::demand(&layout)?).await;
    let mut running_chores: Option<tokio::task::JoinHandle<()>> = None;
    loop {
        let cluster = Cluster::load(&layout)?
            .ok_or_else(|| Error::new("there is no cluster here").hint("make one with `keelson up`"))?;
        if incarnation::successor(&layout, &cluster)?.is_some() {
            running_chores.take().inspect(|chores| chores.abort());
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = reload.recv() => continue,
                () = supervised!("superseded", stay_stopped(&layout, &cluster, &facts)) => {}
            }
            return stop(&layout, &cluster, &facts).await;
        }
        if !cluster.is_trial {
            running_chores.get_or_insert_with(|| tokio::spawn(chores(layout.clone())));
        }
        end_gateways(&layout, &cluster, &facts, |node| crate::gateway::runs_on(&cluster, node)).await;
        let (stage, stages) = watch::channel(None::<Stage>);
        let tasks: Vec<_> = plan::processes(&cluster, &layout, &facts)
            .into_iter()
            .map(|spec| (spec.stage, tokio::spawn(keep(layout.clone(), spec, stages.clone()))))
            .collect();
        let own = (layout.clone(), cluster.clone(), facts.clone());
        let listener = move || listener(own.0.clone(), own.1.clone(), own.2.clone());
        let listener = tokio::spawn(async move { supervised!("join-listener", listener()).await });
        let stop = tokio::select! {
            _ = terminate.recv() => true,
            _ = interrupt.recv() => true,
            () = supervised!("certificates", certs::keep(&layout, &cluster)), if !cluster.is_trial => false,
            _ = reload.recv() => false,
            () = supervised!("server-list", surveillance::keep(&layout, &cluster)) => false,
            () = supervised!("firewall", firewall::keep(&cluster)), if !cluster.is_trial => false,
            () = supervised!("incarnation", incarnation::keep(&layout, &cluster)), if !cluster.is_trial => false,
            () = supervised!("trial-relay", trial::relay(&cluster)), if cluster.is_trial => false,
        };
        listener.abort();
        // Its port has to be free for the next one.
        let _ = listener.await;
        if !stop {
            // The processes run on; the next round takes them up, or replaces those whose arguments changed. One that is just
            // being started is waited for, or there would be two.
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
            let rest = tasks.iter().position(|(other, _)| *other != current).unwrap_or(tasks.len());
            for (_, task) in tasks.drain(..rest) {
                let _ = task.await;
            }
        }
        return crate::files::remove(&layout.process_record(NAME));
    }
}

/// Processes and containers inherit the limit, which must not depend on the shell that typed `up`. Without CAP_SYS_RESOURCE
/// the hard limit is the most there is.
fn limit_open_files() {
    let up_to = |limit| setrlimit(Resource::RLIMIT_NOFILE, limit, limit);
    if let Err(error) = up_to(OPEN_FILES).or_else(|_| up_to(getrlimit(Resource::RLIMIT_NOFILE)?.1)) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

/// Resolves when a package upgrade has replaced containerd's binary: the old daemon cannot start the new shims. Containers outlive
/// its restart. Keelson's own binaries are left to `keelson upgrade`.
async fn replaced(layout: &Layout, spec: &ProcessSpec) {
    if !spec.is("containerd") {
        return std::future::pending().await;
    }
    let mut seen = None;
    loop {
        tokio::time::sleep(BINARY_CHECK).await;
        // The same file twice in a row is not being written any more.
        let now = crate::files::stamp(&spec.program);
        if now.is_some() && now == seen && Record::read(layout, &spec.name).is_some_and(|record| record.program != now)
        {
            return;
        }
        seen = now;
    }
}

/// What does not hang on the plan.
async fn chores(layout: Layout) {
    let own_log = || async {
        loop {
            tokio::time::sleep(LOG_CHECK).await;
            bound_log(&layout, NAME);
        }
    };
    tokio::join!(
        supervised!("backups", backup::keep(&layout)),
        supervised!("disk-space", crate::room::keep(&layout)),
        supervised!("containerd-files", runtime_repair::keep(&layout)),
        supervised!("manifests", crate::manifests::keep(&layout)),
        supervised!("log-rotation", own_log()),
    );
}

/// An agent finds the images of the directory there, or it would ask a registry for them.
async fn start(layout: &Layout, spec: &ProcessSpec, restarts: u32, sockets: Option<&SocketStore>) -> Result<Child> {
    if spec.is("containerd") || spec.is("nodeagent") {
        let (layout, node) = (layout.clone(), spec.owner().to_owned());
        let repaired = tokio::task::spawn_blocking(move || runtime_repair::repair(&layout, &node)).await;
        repaired.map_err(|error| Error::tried("check containerd's databases", error))??;
    }
    if spec.is("nodeagent") {
        let (layout, node) = (layout.clone(), spec.owner().to_owned());
        let _ = tokio::task::spawn_blocking(move || images::load_directory(&layout, &node)).await;
    }
    Child::start(layout, spec, restarts, sockets)
}

/// Keeps one process running until its stage is stopped.
async fn keep(layout: Layout, spec: ProcessSpec, stages: watch::Receiver<Option<Stage>>) {
    supervised!(spec.name.clone(), keep_running(layout.clone(), spec.clone(), stages.clone())).await;
}

/// The store that keeps a gateway's ports open from one process to the next.
fn socket_store(spec: &ProcessSpec, running: Option<&Child>) -> Option<SocketStore> {
    if !spec.is(crate::gateway::NAME) {
        return None;
    }
    let failed =
        |error: &std::io::Error| tracing::warn!(%error, "the gateway's ports will be closed while it restarts");
    running.and_then(Child::socket_store).or_else(|| SocketStore::new().inspect_err(failed).ok())
}

async fn keep_running(layout: Layout, spec: ProcessSpec, mut stages: watch::Receiver<Option<Stage>>) {
    let mut restarts = 0;
    let mut backoff = FIRST_BACKOFF;
    let mut found = Child::adopt(&layout, &spec);
    let sockets = socket_store(&spec, found.as_ref().map(|(child, _)| child));
    if let Some((child, record)) = found.take_if(|(_, record)| !Child::fits(record, &spec)) {
        tracing::info!(process = spec.name, pid = record.pid, "replacing a process of an older plan");
        child.stop(GRACE).await;
    }
    loop {
        let child = match found.take() {
            Some((child, record)) => {
                tracing::info!(process = spec.name, pid = record.pid, "took up a running process");
                restarts = record.restarts;
                Ok(child)
            }
            None => start(&layout, &spec, restarts, sockets.as_ref()).await,
        };
        let since = Instant::now();
        match child {
            Err(error) => tracing::error!(process = spec.name, %error, "cannot start"),
            Ok(child) => {
                let mut check = tokio::time::interval(LOG_CHECK);
                let outcome = loop {
                    tokio::select! {
                        outcome = child.ended() => break outcome,
                        () = replaced(&layout, &spec) => {
                            child.stop(GRACE).await;
                            break "its binary was replaced".to_owned();
                        }
                        _ = check.tick() => bound_log(&layout, &spec.name),
                        () = stopping(&mut stages, spec.stage) => {
                            child.stop(GRACE).await;
                            note_stop(&layout, &spec);
                            let _ = crate::files::remove(&layout.process_record(&spec.name));
                            return;
                        }
                    }
                };
                if Record::read(&layout, &spec.name).is_some_and(|record| !record.runs(&spec.program)) {
                    tracing::info!(process = spec.name, outcome, "starting its new binary");
                    (restarts, backoff) = (0, FIRST_BACKOFF);
                    continue;
                }
                tracing::error!(process = spec.name, outcome, "process ended; starting it again");
            }
        }
        backoff = if since.elapsed() > STEADY { FIRST_BACKOFF } else { (backoff * 2).min(LAST_BACKOFF) };
        restarts += 1;
        if let Some(sockets) = sockets.as_ref().filter(|_| backoff > PORTS_KEPT) {
            sockets.take();
        }
        tokio::select! {
            () = tokio::time::sleep(backoff) => {}
            () = stopping(&mut stages, spec.stage) => return,
        }
    }
}

/// Resolves when the turn of a stage to stop has come, or when the supervisor is gone.
async fn stopping(stages: &mut watch::Receiver<Option<Stage>>, own: Stage) {
    let _ = stages.wait_for(|current| current.is_some_and(|current| current >= own)).await;
}

/// Sets a log that has grown too large aside. The process appends, so emptying its file is safe.
fn bound_log(layout: &Layout, process: &str) {
    let path = layout.log(process);
    let too_large = std::fs::metadata(&path).is_ok_and(|metadata| metadata.len() > LOG_LIMIT);
    if too_large {
        // On a full disk the room is worth more than the lines.
        let _ = std::fs::copy(&path, path.with_extension("log.1"));
        let _ = OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(0));
    }
}
