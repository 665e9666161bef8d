//! Writes a pod's state file off the actor's thread, which serves other pods too and must not wait
//! for the disk.
//!
//! What changes during a write goes with the next one.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;

use crate::memory::Durable;
use crate::state_file;

/// How long [`Saver::flush`] waits. A disk that hangs must not keep a pod from ending.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes a pod's state file in the background, and coalesces the changes made during a write.
#[derive(Clone)]
pub struct Saver {
    directory: PathBuf,
    queue: watch::Sender<Queue>,
}

/// The state that a [`Saver`] shares with its writer task.
#[derive(Default)]
struct Queue {
    /// What the file holds, or will when the writer is done. `None` after a failure.
    newest: Option<Durable>,
    is_writing: bool,
}

impl Saver {
    pub fn new(directory: PathBuf) -> Saver {
        Saver {
            directory,
            queue: watch::Sender::default(),
        }
    }

    /// Records that the file already holds `state`, so that saving the same state writes nothing.
    pub fn loaded(&self, state: &Durable) {
        self.queue
            .send_modify(|queue| queue.newest = Some(state.clone()));
    }

    /// Queues `state` to be written unless it is unchanged, and returns at once.
    pub fn save(&self, state: &Durable, tasks: &tokio::runtime::Handle) {
        self.queue.send_if_modified(|queue| {
            if queue.newest.as_ref() == Some(state) {
                return false;
            }
            queue.newest = Some(state.clone());
            if !std::mem::replace(&mut queue.is_writing, true) {
                keelson_process::spawn_on(tasks, self.clone().write_until_current());
            }
            true
        });
    }

    /// Writes the file repeatedly until it holds the newest state, or a write fails.
    async fn write_until_current(self) {
        let mut is_done = false;
        while !is_done {
            let (directory, state) = (
                self.directory.clone(),
                self.queue.borrow().newest.clone().unwrap_or_default(),
            );
            let write = move || state_file::save(&directory, &state).map(|()| state);
            let written = nodeagent_host::untrusted::blocking(write).await.flatten().inspect_err(|error| {
                tracing::warn!(directory = %self.directory.display(), %error, "cannot save the pod's state");
            });
            self.queue.send_modify(|queue| {
                if written.is_err() {
                    queue.newest = None;
                }
                is_done = queue.newest == written.ok();
                queue.is_writing = !is_done;
            });
        }
    }

    /// Waits until what was saved so far is on disk, or has failed.
    pub async fn flush(&self) {
        let mut queue = self.queue.subscribe();
        let _ =
            tokio::time::timeout(FLUSH_TIMEOUT, queue.wait_for(|queue| !queue.is_writing)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_state_stays_and_a_failed_write_is_repeated() {
        let root = tempfile::tempdir().expect("a directory");
        let (directory, tasks) = (root.path().join("pod"), tokio::runtime::Handle::current());
        let (saver, mut state) = (Saver::new(directory.clone()), Durable::default());
        saver.save(&state, &tasks);
        saver.flush().await;
        assert!(
            !directory.exists(),
            "a write does not bring a removed directory back"
        );
        std::fs::create_dir(&directory).expect("created");
        saver.save(&state, &tasks);
        saver.flush().await;
        assert_eq!(state_file::load(&directory).as_ref(), Some(&state));
        for count in 0..100 {
            state
                .containers
                .entry("c".to_owned())
                .or_default()
                .restart_count = count;
            saver.save(&state, &tasks);
            tokio::task::yield_now().await;
        }
        saver.flush().await;
        assert_eq!(state_file::load(&directory), Some(state));
    }
}
