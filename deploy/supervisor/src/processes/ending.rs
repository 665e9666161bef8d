//! Ends single processes.

use std::time::Duration;

use super::Child;
use crate::cluster::{Cluster, Layout};
use crate::files;
use crate::plan::{self, ProcessSpec};

pub const GRACE: Duration = Duration::from_secs(15);

/// Ends a process that runs another binary than it should; the supervisor starts the right one.
pub async fn end_if_outdated(layout: &Layout, process: &ProcessSpec) {
    if let Some((child, _)) = Child::adopt(layout, process).filter(|(_, record)| !record.runs(&process.binary)) {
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
            let _ = files::remove(&layout.process_record(&process.name));
        }
    }
}
