//! The actor that changes the history's files. The recorder, the backfill and the requests of peers
//! send it their changes, and it makes one at a time. Queries only read, and do not wait for it.

use std::io;
use std::time::Duration;

use keelson_process::supervision::{Actor, Escalation, Inbox, Spec, supervise};
use keelson_process::{BoxError, Process};

/// A sender waits for its change, and there are few senders.
const MAILBOX_CAPACITY: usize = 16;

type Change = Box<dyn FnOnce() + Send>;

pub(super) struct Writer(Inbox<Change>);

impl Writer {
    pub fn start(process: &Process) -> Writer {
        // Blocking I/O cannot be aborted, and the next change must not begin beside it. So the
        // actor never counts as stuck.
        let spec = Spec::new("history-writer")
            .stuck_after(Duration::MAX)
            .mailbox_capacity(MAILBOX_CAPACITY);
        // The cluster works without its history.
        Writer(supervise(
            process,
            spec.escalation(Escalation::StopActor),
            || Files,
        ))
    }

    /// Makes a change after all earlier ones. Once it is queued, it is made even if the caller
    /// stops waiting.
    pub async fn write<Output: Send + 'static>(
        &self,
        change: impl FnOnce() -> io::Result<Output> + Send + 'static,
    ) -> io::Result<Output> {
        let (sender, output) = tokio::sync::oneshot::channel();
        let queued = self
            .0
            .send(Box::new(move || drop(sender.send(change()))))
            .await;
        queued.map_err(|_| {
            io::Error::other("the history's writer has failed too often: restart the API server")
        })?;
        output
            .await
            .map_err(|_| io::Error::other("the history's writer has panicked"))?
    }
}

struct Files;

impl Actor for Files {
    type Message = Change;

    async fn handle(&mut self, change: Change) -> Result<(), BoxError> {
        Ok(keelson_process::spawn_blocking(change).await?)
    }
}
