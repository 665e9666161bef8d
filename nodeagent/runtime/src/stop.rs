//! The end of containers: their signals.

use std::time::Duration;

use containerd_client::services::v1::KillRequest;
use nix::sys::signal::Signal;
use nodeagent_containerd::missing_is_fine;
use tokio::time::timeout;

use super::occupancy::Occupancy;
use super::shims::Need;
use super::table::Row;
use super::{Container, ContainerSpec, Error, Runtime, processes};

const DEFAULT_STOP_SIGNAL: &str = "SIGTERM";
/// How long a killed process may take to be gone before we say so.
const KILL_LIMIT: Duration = Duration::from_secs(120);

impl Runtime {
    /// Sends the stop signal, waits `grace`, kills; returns the container as it ended. One that
    /// does not run is no error.
    #[keelson_process::boxed]
    pub async fn stop_container(&self, id: &str, grace: Duration) -> Result<Container, Error> {
        let row = self.inner.table.require(id)?;
        if !row.container.is_running() {
            return Ok(row.container);
        }
        if !grace.is_zero() {
            let signal = signal_number(&row.record.stop_signal).unwrap_or(Signal::SIGTERM as i32);
            self.signal(&row, signal, false).await?;
            if let Ok(ended) = timeout(grace, self.wait_for_exit(id)).await {
                return ended;
            }
        }
        self.signal(&row, Signal::SIGKILL as i32, true).await?;
        self.empty_cgroup(&row.record.cgroup).await?;
        if let Ok(ended) = timeout(
            KILL_LIMIT,
            self.through_shim(id, Need::Progress, self.wait_for_exit(id)),
        )
        .await
        {
            return ended;
        }
        // A shim that responds and has missed the exit would never report it.
        if self.sync_container(id).await.is_ok() && !self.inner.table.require(id)?.ending {
            self.kill_shim(&self.shim_of(id)).await;
        }
        Err(Error::Oci(format!(
            "container {id} is still there {KILL_LIMIT:?} after it was killed"
        )))
    }

    /// Returns when the container no longer runs.
    pub(super) async fn wait_for_exit(&self, id: &str) -> Result<Container, Error> {
        let mut events = self.events();
        loop {
            let row = self.inner.table.require(id)?;
            if !row.container.is_running() {
                return Ok(row.container);
            }
            if events.recv().await.is_none() {
                return Err(Error::NotRunning(id.to_string()));
            }
        }
    }

    /// To a container that has ended is no error. `all` asks the shim to signal the other processes
    /// too.
    ///
    /// A first process that is in the container's cgroup gets the signal from the kernel, which is
    /// all that runc would do, so that nothing that hangs keeps it from ending in order. Under
    /// gVisor or in a virtual machine, only the shim reaches it.
    async fn signal(&self, row: &Row, signal: i32, all: bool) -> Result<(), Error> {
        let Container { id, pid, .. } = &row.container;
        let is_in_cgroup = matches!(self.occupancy(&row.record.cgroup), Occupancy::Occupied(pids) if pids.contains(pid));
        if is_in_cgroup && processes::signal(*pid, signal) {
            return Ok(());
        }
        let kill = KillRequest {
            container_id: id.clone(),
            exec_id: String::new(),
            signal: signal as u32,
            all,
        };
        let killed = self
            .through_shim(id, Need::Progress, self.inner.containerd.tasks().kill(kill))
            .await;
        missing_is_fine(killed, "killing container").map(drop)
    }
}

pub(super) fn stop_signal(spec: &ContainerSpec, of_image: &str) -> String {
    match &spec.stop_signal {
        Some(signal) => signal.clone(),
        None if !of_image.is_empty() => of_image.to_string(),
        None => DEFAULT_STOP_SIGNAL.to_string(),
    }
}

/// `SIGTERM`, `TERM`, `15`, `SIGRTMIN+3`
fn signal_number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse::<i32>() {
        return (1..=64).contains(&number).then_some(number);
    }
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    if let Some(offset) = name.strip_prefix("RTMIN") {
        let offset: i32 = offset
            .strip_prefix('+')
            .map_or(Some(0), |number| number.parse().ok())?;
        // The kernel's numbering less the two that C libraries keep.
        return (0..=30).contains(&offset).then_some(34 + offset);
    }
    format!("SIG{name}")
        .parse::<Signal>()
        .ok()
        .map(|signal| signal as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        let table = [
            ("SIGTERM", Some(15)),
            ("term", Some(15)),
            ("9", Some(9)),
            ("SIGQUIT", Some(3)),
            ("SIGRTMIN+3", Some(37)),
            ("0", None),
            ("99", None),
            ("SIGNOTHING", None),
        ];
        for (text, number) in table {
            assert_eq!(signal_number(text), number, "{text}");
        }
    }

    #[test]
    fn the_pods_stop_signal_wins_over_the_images() {
        let asked = ContainerSpec {
            stop_signal: Some("SIGINT".into()),
            ..ContainerSpec::default()
        };
        assert_eq!(stop_signal(&asked, "SIGQUIT"), "SIGINT");
        assert_eq!(stop_signal(&ContainerSpec::default(), "SIGQUIT"), "SIGQUIT");
        assert_eq!(stop_signal(&ContainerSpec::default(), ""), "SIGTERM");
    }
}
