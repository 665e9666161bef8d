//! Ends single processes.

use std::time::{Duration, Instant};

use keelson_terminal::output;

use super::{Child, Presence, Record};
use crate::cluster::{Cluster, Layout};
use crate::files;
use crate::plan::{self, ProcessSpec};

pub const GRACE: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_millis(100);

/// Asks again while it is unknown whether the process runs, and tells the user if that lasts.
async fn running(layout: &Layout, process: &ProcessSpec) -> Option<(Child, Record)> {
    let deadline = Instant::now() + GRACE;
    loop {
        match Child::adopt(layout, process) {
            Presence::Running(found) => return Some(found),
            Presence::Gone => return None,
            Presence::Unknown(_) if Instant::now() < deadline => tokio::time::sleep(RETRY).await,
            Presence::Unknown(error) => {
                output::warn(format_args!("{} may go on running: {error}", process.name));
                return None;
            }
        }
    }
}

/// Ends a process that runs another binary than it should; the supervisor starts the right one.
pub async fn end_if_outdated(layout: &Layout, process: &ProcessSpec) {
    if let Some((child, _)) = running(layout, process)
        .await
        .filter(|(_, record)| !record.runs(&process.binary))
    {
        child.stop(GRACE).await;
    }
}

/// Ends a process; the supervisor starts it again.
pub async fn end_process(layout: &Layout, process: &ProcessSpec) {
    if let Some((child, _)) = running(layout, process).await {
        child.stop(GRACE).await;
    }
}

/// The same without a grace period.
pub async fn kill_process(layout: &Layout, process: &ProcessSpec) {
    if let Some((child, _)) = running(layout, process).await {
        child.stop(Duration::ZERO).await;
    }
}

/// Ends the processes of a kind whose nodes are not `kept`, and removes their records.
pub async fn end_of_kind(
    layout: &Layout,
    cluster: &Cluster,
    facts: &plan::Facts,
    kind: &str,
    kept: impl Fn(&str) -> bool,
) {
    for process in plan::possible_processes(cluster, layout, facts) {
        if process.is(kind) && !kept(process.owner()) {
            end_process(layout, &process).await;
            let _ = files::remove(&layout.process_record(&process.name));
        }
    }
}
