//! Supervises the containers' loggers, and removes the logs that nobody can ask for any more.
//!
//! A shim does not restart a logger. Without one, a container's next write fails with SIGPIPE;
//! behind a stopped one it blocks. So the agent holds each container's pipes open without reading
//! them, and gives them to a new logger when the old one has died.

mod process;

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use keelson_process::Backoff;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nodeagent_host::log_files::{self, Name};
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use process::Logger;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::table::Row;
use super::{Container, Runtime, logs};

/// How long a logger stays stopped at most. A shim kills one after waiting 12 seconds for its end.
const PERIOD: Duration = Duration::from_secs(5);
/// Containers that start within this time share one search through `/proc`.
const BATCH: Duration = Duration::from_millis(250);
const RESTARTS: Backoff = Backoff::new(Duration::from_millis(10), PERIOD);

/// A container's logger and the pipes that it reads, if it runs.
type Found = Option<(Logger, [File; 2])>;

impl Runtime {
    #[keelson_process::boxed]
    pub async fn supervise_loggers(&self) {
        let (mut events, tick) = (self.events(), Notify::new());
        let (mut known, mut tasks) = (HashSet::new(), FuturesUnordered::new());
        let (mut next_search, mut next_tick) = (Some(Instant::now()), Instant::now());
        loop {
            tokio::select! {
                Some(_) = events.recv() => next_search = next_search.or(Some(Instant::now() + BATCH)),
                () = sleep_until(next_search.unwrap_or(next_tick)), if next_search.is_some() => {
                    next_search = None;
                    match self.new_containers(&mut known).await {
                        Ok(new) => tasks.extend(new.into_iter().map(|(row, logger)| self.supervise_log(row, logger, &tick))),
                        // A second logger beside one that was overlooked would tear lines apart.
                        Err(error) => {
                            tracing::warn!(%error, "cannot find the containers' loggers");
                            next_search = Some(Instant::now() + PERIOD);
                        }
                    }
                }
                () = sleep_until(next_tick), if !tasks.is_empty() => {
                    tick.notify_waiters();
                    next_tick = Instant::now() + PERIOD;
                }
                Some(()) = tasks.next() => {}
                else => return,
            }
        }
    }

    /// The containers that have started since the last call, each with its logger if that runs.
    async fn new_containers(&self, known: &mut HashSet<String>) -> io::Result<Vec<(Row, Found)>> {
        let new = self.inner.table.newly_started(known);
        let running = new
            .iter()
            .filter(|row| row.container.is_running() && *process::HAS_PIDFD);
        let logs = running.map(|row| row.record.log_path.clone()).collect();
        let mut loggers = keelson_process::spawn_blocking(move || process::find(&logs)).await??;
        known.extend(new.iter().map(|row| row.container.id.clone()));
        let with_logger = |row: Row| {
            let logger = row
                .container
                .is_running()
                .then(|| loggers.remove(&row.record.log_path))
                .flatten();
            (row, logger)
        };
        Ok(new.into_iter().map(with_logger).collect())
    }

    async fn supervise_log(&self, row: Row, logger: Found, tick: &Notify) {
        // `kubectl logs` reaches this run and the one before.
        let previous = row.container.attempt.saturating_sub(1);
        if previous > 0 {
            self.remove_logs(&row.container, move |name| name.attempt < previous)
                .await;
        }
        if row.container.is_running()
            && *process::HAS_PIDFD
            && let Err(error) = self.keep_logging(&row, logger, tick).await
            && self.is_logging(&row)
        {
            tracing::warn!(container = row.container.id, %error, "cannot supervise a container's logger");
        }
    }

    /// Removes the chosen log files of any run of the container.
    pub async fn remove_logs(
        &self,
        container: &Container,
        is_chosen: impl Fn(Name) -> bool + Send + 'static,
    ) {
        let log = container.log_path.clone();
        let removal = blocking_within("the disk of the logs", FILE_SYSTEM_TIMEOUT, move || {
            log_files::remove(&log, is_chosen)
        });
        if let Err(error) = removal.await.flatten() {
            tracing::warn!(container = container.id, %error, "cannot remove old logs");
        }
    }

    fn is_logging(&self, row: &Row) -> bool {
        self.inner
            .table
            .row(&row.container.id)
            .is_some_and(|now| now.container.is_running() && !now.ending)
    }

    /// Returns when the container's output has ended.
    async fn keep_logging(&self, row: &Row, found: Found, tick: &Notify) -> io::Result<()> {
        let (mut logger, pipes) = match found {
            Some((logger, pipes)) => (Some(logger), pipes),
            None if logs::has_fifos(&row.record) => {
                let directory = logs::directory(&self.inner.options, &row.container.id);
                (
                    None,
                    process::open_pipes(["stdout", "stderr"].map(|name| directory.join(name)))?,
                )
            }
            None => (None, process::pipes_of_container(row.container.pid)?),
        };
        let mut restarts = RESTARTS;
        loop {
            while let Some(running) = &logger {
                tokio::select! {
                    () = running.ended() => break,
                    () = tick.notified() => restarts.reset(),
                }
                // This does not wake a process that is not stopped, and is cheaper than asking.
                running.signal(Signal::SIGCONT);
                // The logger of an earlier release goes on writing to a deleted file.
                if running.binary.file_name() != self.inner.logger.file_name()
                    && running.has_deleted_file()
                {
                    running.signal(Signal::SIGTERM);
                }
            }
            sleep(restarts.fail()).await;
            let (has_output, has_writer) = state_of(&pipes)?;
            let is_needed = if self.is_logging(row) {
                has_output || has_writer
            } else {
                has_output && logger.is_some()
            };
            if !is_needed {
                return Ok(());
            }
            let child = logs::start_logger(
                &self.inner.options,
                &self.inner.logger,
                &row.container.id,
                &row.record,
                &pipes,
            );
            let error = child.as_ref().err().map(ToString::to_string);
            tracing::warn!(
                container = row.container.id,
                error,
                "a container's logger has ended; starting another"
            );
            logger = child
                .ok()
                .map(|child| Logger::of_child(child, &self.inner.logger))
                .transpose()?;
        }
    }
}

/// Whether one of the pipes holds unread output, and whether one still has a writer.
fn state_of(pipes: &[File; 2]) -> io::Result<(bool, bool)> {
    let mut polls = pipes
        .each_ref()
        .map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN));
    poll(&mut polls, PollTimeout::ZERO)?;
    let [stdout, stderr] = polls.map(|poll| poll.revents().unwrap_or(PollFlags::empty()));
    Ok((
        (stdout | stderr).contains(PollFlags::POLLIN),
        !(stdout & stderr).contains(PollFlags::POLLHUP),
    ))
}
