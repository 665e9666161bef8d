//! Keeps one process running.

use std::fs::OpenOptions;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::plan::{ProcessSpec, Stage, gateway};
use keelson_machine::processes::{Child, GRACE, Presence, Record};
use keelson_process::{Backoff, SocketStore, next_poll, supervised};
use keelson_terminal::{Error, Result};
use tokio::sync::watch;
use tokio::time::Instant;

use super::stopping::note_stop;
use crate::runtime::{self, images};
use crate::{ends, hangs};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A process that ran this long was well: its next restart is quick again.
const STEADY: Duration = Duration::from_secs(30);
/// When a gateway's restart takes longer, its ports are closed, so that clients go elsewhere.
const PORTS_KEPT: Duration = Duration::from_secs(1);
const BINARY_CHECK: Duration = Duration::from_secs(4);
const LOG_LIMIT: u64 = 16 << 20;
pub const LOG_CHECK: Duration = Duration::from_secs(20);

/// Resolves when a package upgrade has replaced containerd's binary: the old daemon cannot start
/// the new shims. Containers outlive its restart. Keelson's own binaries are left to
/// `keelson upgrade`.
async fn replaced(layout: &Layout, spec: &ProcessSpec) {
    if !spec.is("containerd") {
        return std::future::pending().await;
    }
    let mut seen = None;
    loop {
        next_poll(BINARY_CHECK).await;
        // The same file twice in a row is not being written any more.
        let now = files::stamp(&spec.binary);
        if now.is_some()
            && now == seen
            && Record::read(layout, &spec.name).is_some_and(|record| record.binary != now)
        {
            return;
        }
        seen = now;
    }
}

/// An agent that finds no socket of the proxy takes the cluster to have no NetworkPolicies. After a
/// boot, an empty file therefore stands in for the socket until the proxy has started.
fn close_policy_gate(layout: &Layout, node: &str) -> Result<()> {
    let directory = layout.node_runtime(node).join("proxy");
    if directory.exists() {
        return Ok(());
    }
    files::directory(&directory, 0o755)?;
    files::write_volatile(&directory.join("policies.sock"), b"", 0o600)
}

/// An agent finds the images of the directory there, or it would ask a registry for them.
async fn start(
    layout: &Layout,
    spec: &ProcessSpec,
    restarts: u32,
    sockets: Option<&SocketStore>,
) -> Result<Child> {
    if spec.is("containerd") || spec.is("nodeagent") {
        let (layout, node) = (layout.clone(), spec.owner().to_owned());
        let repaired =
            keelson_process::spawn_blocking(move || runtime::repair(&layout, &node)).await;
        repaired.map_err(|error| Error::tried("check containerd's databases", error))??;
    }
    if spec.is("nodeagent") || spec.is("nodeproxy") {
        close_policy_gate(layout, spec.owner())?;
    }
    if spec.is("nodeagent") {
        let (layout, node) = (layout.clone(), spec.owner().to_owned());
        let _ =
            keelson_process::spawn_blocking(move || images::load_directory(&layout, &node)).await;
    }
    Child::start(layout, spec, restarts, sockets)
}

/// Keeps one process running until its stage is stopped.
pub async fn keep(layout: Layout, spec: ProcessSpec, stages: watch::Receiver<Option<Stage>>) {
    supervised!(
        spec.name.clone(),
        keep_running(layout.clone(), spec.clone(), stages.clone())
    )
    .await;
}

/// The store that keeps a gateway's ports and an agent's CRI socket open from one process to the
/// next.
fn socket_store(spec: &ProcessSpec, found: &Presence<(Child, Record)>) -> Option<SocketStore> {
    if !spec.is(gateway::NAME) && !spec.is("nodeagent") {
        return None;
    }
    let failed = |error: &std::io::Error| tracing::warn!(%error, process = spec.name, "its sockets will be closed while it restarts");
    let inherited = match found {
        Presence::Running((child, _)) => child.socket_store(),
        Presence::Gone => None,
        Presence::Unknown(_) => return None,
    };
    inherited.or_else(|| SocketStore::new().inspect_err(failed).ok())
}

async fn keep_running(
    layout: Layout,
    spec: ProcessSpec,
    mut stages: watch::Receiver<Option<Stage>>,
) {
    let (mut restarts, mut quick_ends) = (0, 0);
    let mut sockets = None;
    ends::forget(&layout, &spec.name);
    loop {
        // Before each start, since even one that has failed may have left a process.
        let found = Child::adopt(&layout, &spec);
        sockets = sockets.or_else(|| socket_store(&spec, &found));
        let child = match found {
            Presence::Running((child, record)) if Child::fits(&record, &spec) => {
                tracing::info!(
                    process = spec.name,
                    pid = record.pid,
                    "took up a running process"
                );
                restarts = record.restarts;
                Ok(child)
            }
            Presence::Running((child, record)) => {
                tracing::info!(
                    process = spec.name,
                    pid = record.pid,
                    "replacing a process of an older plan"
                );
                child.stop(GRACE).await;
                continue;
            }
            Presence::Gone => start(&layout, &spec, restarts, sockets.as_ref()).await,
            Presence::Unknown(error) => Err(error),
        };
        let since = Instant::now();
        match child {
            Err(error) => tracing::error!(process = spec.name, %error, "cannot start"),
            Ok(child) => {
                let mut check = tokio::time::interval(LOG_CHECK);
                let mut hung = std::pin::pin!(hangs::kill_when_hung(&layout, &spec, &child).fuse());
                let (outcome, is_orderly) = loop {
                    tokio::select! {
                        // What is known of a hang is kept before the end that follows it is seen.
                        biased;
                        () = &mut hung => {}
                        end = child.ended() => match hung.is_terminated() {
                            true => break ("hung and was killed".to_owned(), false),
                            false => break (end.to_string(), end.is_orderly()),
                        },
                        () = replaced(&layout, &spec) => {
                            child.stop(GRACE).await;
                            break ("its binary was replaced".to_owned(), true);
                        }
                        _ = check.tick() => bound_log(&layout, &spec.name),
                        () = stopping(&mut stages, spec.stage) => {
                            child.stop(GRACE).await;
                            note_stop(&layout, &spec);
                            let _ = files::remove(&layout.process_record(&spec.name));
                            return;
                        }
                    }
                };
                if Record::read(&layout, &spec.name)
                    .is_some_and(|record| !record.runs(&spec.binary))
                {
                    tracing::info!(process = spec.name, outcome, "starting its new binary");
                    (restarts, quick_ends) = (0, 0);
                    continue;
                }
                tracing::error!(
                    process = spec.name,
                    outcome,
                    "process ended; starting it again"
                );
                if !is_orderly {
                    ends::record(&layout, &spec.name, outcome);
                }
            }
        }
        quick_ends = if since.elapsed() > STEADY {
            0
        } else {
            quick_ends + 1
        };
        let backoff = BACKOFF.after(quick_ends + 1);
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
    let _ = stages
        .wait_for(|current| current.is_some_and(|current| current >= own))
        .await;
}

/// Sets a log that has grown too large aside. The process appends, so emptying its file is safe.
pub fn bound_log(layout: &Layout, process: &str) {
    let path = layout.log(process);
    let too_large = std::fs::metadata(&path).is_ok_and(|metadata| metadata.len() > LOG_LIMIT);
    if too_large {
        // On a full disk the room is worth more than the lines.
        let _ = std::fs::copy(&path, path.with_extension("log.1"));
        let _ = OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|file| file.set_len(0));
    }
}
