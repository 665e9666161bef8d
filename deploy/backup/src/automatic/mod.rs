//! The supervisor's part: has local and scheduled backups taken when they are due, and reports how
//! that goes.
//!
//! A process of its own does the work, which may wait long for a disk. Delays are measured by the
//! monotonic clock, so a clock that jumps raises no alarm.

mod local;
mod progress;
mod scheduled;

use std::time::Duration;

use futures::future::BoxFuture;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Error, Result, in_time};
use progress::Outcome;

use crate::present::Present;
use crate::workspace;

const POLL: Duration = Duration::from_secs(2);
const MAX_BACKUP_TIME: Duration = Duration::from_secs(2 * 3600);
/// After this long, a Lease that somebody has deleted is put back.
const RESYNC: Duration = Duration::from_secs(600);
const MAX_ERROR_CHARS: usize = 1000;

/// Never returns.
pub fn keep(layout: &Layout) -> BoxFuture<'_, ()> {
    Box::pin(keep_all(layout))
}

async fn keep_all(layout: &Layout) {
    let cluster = loop {
        tokio::time::sleep(POLL / 4).await;
        if let Ok(cluster) = Cluster::demand(layout) {
            break cluster;
        }
    };
    if !cluster.is_server() {
        return std::future::pending().await;
    }
    workspace::sweep(layout);
    let node = &cluster.node_names()[0];
    tokio::join!(local::keep(layout, node), scheduled::keep(layout, node));
}

/// Runs `keelson backup` with this flag.
async fn attempt(layout: &Layout, flag: String, longest: Duration) -> Outcome {
    const NO_QUORUM: Outcome =
        Outcome::Postponed("the store has no quorum", Duration::from_secs(1));
    if Present::confirmed(layout).await.is_err() {
        return NO_QUORUM;
    }
    match run(layout, &flag, longest).await {
        Ok(()) => Outcome::Done,
        Err(_) if Present::confirmed(layout).await.is_err() => NO_QUORUM,
        Err(error) => {
            tracing::error!(flag, %error, "an automatic backup failed");
            Outcome::Failed(error.to_string().chars().take(MAX_ERROR_CHARS).collect())
        }
    }
}

async fn run(layout: &Layout, flag: &str, longest: Duration) -> Result<()> {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.args(["backup", flag]);
    command
        .arg(format!("--supervisor={}", std::process::id()))
        .arg("--root")
        .arg(layout.root())
        .kill_on_drop(true);
    let output = in_time("take a backup", longest, command.output()).await?;
    let [said, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    if output.status.success() {
        said.lines()
            .chain(errors.lines())
            .for_each(|line| tracing::info!(flag, "{line}"));
        return Ok(());
    }
    let lines = errors.lines().map(|line| {
        line.trim_start_matches("keelson: ")
            .trim_start_matches([' ', '|'])
    });
    let lines = lines.collect::<Vec<_>>().join("; ");
    Err(Error::new(if lines.is_empty() {
        format!("its process ended with {}", output.status)
    } else {
        lines
    }))
}
