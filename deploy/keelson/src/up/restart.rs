//! `keelson restart`: ends processes one after the other, and waits until the supervisor has each
//! ready again.

use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::supervisor;
use keelson_machine::{files, host, plan, processes};
use keelson_terminal::{Error, Progress, Result};

use crate::installation::health;

pub async fn restart(layout: &Layout, component: &str) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    let _alone = files::lock(&layout.configuration())?;
    let processes = plan::processes(&cluster, layout, &host::facts());
    let named = plan::named(&processes, component)?;
    if !supervisor::is_running(layout) {
        return Err(Error::new("the cluster is not running").hint("start it with `keelson up`"));
    }
    let mut progress = Progress::new(u32::try_from(named.len()).unwrap_or(u32::MAX));
    for process in named {
        let restarted = async {
            let earlier =
                processes::Record::read(layout, &process.name).map_or(0, |record| record.restarts);
            processes::end_process(layout, process).await;
            tokio::select! {
                ready = health::wait(layout, process, Duration::from_secs(1)) => ready,
                error = health::crash_loop(layout, std::slice::from_ref(process), earlier + 4) => Err(error),
            }
        };
        progress
            .step(&format!("Restarting {}", process.name), restarted)
            .await?;
    }
    Ok(())
}
