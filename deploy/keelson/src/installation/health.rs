//! Waits for a process of the plan to become ready, and reports why it does not.

use std::time::Duration;

use keelson_machine::cluster::Layout;
use keelson_machine::plan::ProcessSpec;
use keelson_machine::processes::health::probe;
use keelson_machine::processes::{Child, Record};
use keelson_terminal::{Error, Result};

use super::deadline::Deadline;
use super::logs;

const READY_TIMEOUT: Duration = Duration::from_secs(120);
pub const POLL: Duration = Duration::from_millis(50);

/// Waits until the process has been ready for `steady`: some listen before they have read all of
/// their options.
pub async fn wait(layout: &Layout, spec: &ProcessSpec, steady: Duration) -> Result<()> {
    let stays_ready = async || {
        let record = probe(layout, spec).await?;
        tokio::time::sleep(steady).await;
        if record.is_alive() {
            Ok(())
        } else {
            Err("it has ended".to_owned())
        }
    };
    let deadline = Deadline::after(layout, READY_TIMEOUT);
    while let Err(why) = stays_ready().await {
        if deadline.has_passed() {
            return Err(failure(
                layout,
                spec,
                &format!("after {} s, {why}", deadline.seconds_waited()),
            ));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Resolves when one of the processes, started as planned, has ended `times` times in a row.
pub async fn crash_loop(layout: &Layout, specs: &[ProcessSpec], times: u32) -> Error {
    let since = jiff::Timestamp::now().as_second();
    loop {
        tokio::time::sleep(POLL * 2).await;
        for spec in specs {
            let has_ended = |record: Record| {
                let is_of_this_plan = record.started_at >= since && Child::fits(&record, spec);
                record.restarts + 1 >= times
                    && is_of_this_plan
                    && record.pid != 0
                    && !record.is_alive()
            };
            if Record::read(layout, &spec.name).is_some_and(has_ended) {
                return failure(layout, spec, "it ends each time that it is started");
            }
        }
    }
}

/// With the process's own error.
fn failure(layout: &Layout, spec: &ProcessSpec, why: &str) -> Error {
    let log = layout.log(&spec.name);
    Error::new(format!("{} does not come up: {why}", spec.name))
        .quoting(&logs::last_error(&log))
        .hint(format!("see {}", log.display()))
}
