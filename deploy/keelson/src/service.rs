//! What the systemd unit runs. A stop ends the pods. A restart replaces Keelson's processes one at
//! a time, and the pods keep running.

use std::path::PathBuf;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::unit::Job;
use keelson_machine::processes::{Record, unit};
use keelson_machine::{files, host, kept, plan};
use keelson_supervisor::daemon;
use keelson_terminal::{Result, output};

use crate::down;
use crate::up::restart;

/// Seconds. systemd cuts the power 30 minutes after a shutdown has begun, and critical pods and the
/// store come after the others.
const GRACE_AT_SHUTDOWN: u32 = 25 * 60;

/// Tells the start that it is the second half of a restart.
fn restart_mark(layout: &Layout) -> PathBuf {
    layout.runtime().join("restarting")
}

pub async fn boot(layout: &Layout) -> Result<()> {
    let earlier = if restart_mark(layout).exists() {
        running(layout)
    } else {
        Vec::new()
    };
    files::remove(&restart_mark(layout))?;
    daemon::boot(layout, kept::returned_to(layout))?;
    // Processes with new settings or binaries have just been replaced, so only the others are
    // restarted.
    for (name, _) in earlier.iter().filter(|(_, record)| record.is_alive()) {
        if let Err(error) = restart::restart(layout, name).await {
            // A unit that fails would leave its supervisor behind.
            output::warn(format_args!(
                "The remaining processes are not restarted: {error}"
            ));
            break;
        }
    }
    Ok(())
}

fn running(layout: &Layout) -> Vec<(String, Record)> {
    let Ok(Some(cluster)) = Cluster::load(layout) else {
        return Vec::new();
    };
    let processes = plan::processes(&cluster, layout, &host::facts()).into_iter();
    processes
        .filter_map(|process| {
            Record::of_running(layout, &process.name).map(|it| (process.name, it))
        })
        .collect()
}

/// Runs whenever the supervisor has ended, or the start has.
pub async fn after_stop(layout: &Layout) -> Result<()> {
    let Some(job) = unit::job().await? else {
        return Ok(());
    };
    if let Err(error) = unit::end_start().await {
        output::warn(format_args!("{error}"));
    }
    match job {
        Job::Restart => files::write_volatile(&restart_mark(layout), b"", 0o600),
        Job::Stop if unit::is_cancelled(layout) => Ok(()),
        Job::Stop => {
            down::down(
                layout,
                &down::Options::with_grace(unit::is_shutting_down().then_some(GRACE_AT_SHUTDOWN)),
            )
            .await
        }
    }
}
