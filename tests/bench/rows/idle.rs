//! What each process of an empty cluster takes while nothing happens.

use std::time::Duration;

use keelson_harness::{Cluster, Result};

use crate::memory::{cpu_time, megabytes};
use crate::table::Table;

/// The processes are left alone for this long, and then watched for twice as long.
const SETTLE: Duration = Duration::from_secs(20);

pub async fn measure(cluster: &Cluster, table: &mut Table) -> Result<()> {
    tokio::time::sleep(SETTLE).await;
    let processes = cluster.processes()?;
    let before = Vec::from_iter(processes.iter().map(|process| cpu_time(cluster, process)));
    tokio::time::sleep(2 * SETTLE).await;
    for (process, before) in processes.iter().zip(before) {
        let share = cpu_time(cluster, process)?
            .saturating_sub(before?)
            .div_duration_f64(2 * SETTLE)
            * 100.0;
        let text = format!(
            "{:.1} MB, {share:.3} % of a CPU",
            megabytes(cluster, &[process])?
        );
        table.add(format!("idle {process}"), text);
    }
    Ok(())
}
