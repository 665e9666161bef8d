//! The log backend: one line of JSON for each event, in a rotated file or on standard output.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::losses::Losses;
use super::rotation::RotatingFile;

/// What may wait for a slow disk in `batch` mode: about 15,000 events at the level Metadata.
const BUFFER_LIMIT: usize = 16 << 20;
/// After a write the writer rests, so that a busy server wakes it for many events at once. An idle
/// one writes at once.
const REST: Duration = Duration::from_millis(10);
/// What the buffer keeps of its memory after a burst.
const KEPT_CAPACITY: usize = 256 << 10;

pub(super) struct Log {
    /// None: standard output.
    file: Mutex<Option<RotatingFile>>,
    waiting: Mutex<Waiting>,
    wake: Notify,
    losses: Losses,
}

#[derive(Default)]
struct Waiting {
    lines: Vec<u8>,
    events: usize,
    is_closed: bool,
}

impl Log {
    pub fn new(file: Option<RotatingFile>, losses: Losses) -> Arc<Log> {
        Arc::new(Log {
            file: Mutex::new(file),
            waiting: Mutex::default(),
            wake: Notify::new(),
            losses,
        })
    }

    /// Starts the thread that writes what [`enqueue`](Self::enqueue) leaves. It ends with
    /// [`close`](Self::close).
    pub fn start_writer(self: &Arc<Log>) -> io::Result<()> {
        let log = self.clone();
        let writer =
            async move { keelson_process::supervised!("audit-log", log.write_batches()).await };
        keelson_process::spawn_thread("audit-log", writer)
    }

    /// Writes the event before it returns. False: it is lost.
    pub fn write_now(&self, event: &[u8]) -> bool {
        self.append(&mut self.file.lock(), &[event, b"\n"].concat(), 1)
    }

    pub fn enqueue(&self, event: &[u8]) {
        let mut waiting = self.waiting.lock();
        if waiting.is_closed {
            drop(waiting);
            self.write_now(event);
        } else if waiting.lines.len() + event.len() > BUFFER_LIMIT {
            self.losses
                .add(1, "the disk does not keep up with the events");
        } else {
            waiting.lines.extend_from_slice(event);
            waiting.lines.push(b'\n');
            waiting.events += 1;
            if waiting.events == 1 {
                self.wake.notify_one();
            }
        }
    }

    /// Writes what waits. Later events are written at once.
    pub fn close(&self) {
        self.waiting.lock().is_closed = true;
        self.wake.notify_one();
        self.flush();
    }

    async fn write_batches(&self) {
        while !self.waiting.lock().is_closed {
            self.flush();
            tokio::time::sleep(REST).await;
            self.wake.notified().await;
        }
    }

    fn flush(&self) {
        // The file first, so that two who flush keep the order of events.
        let mut file = self.file.lock();
        let (lines, events) = {
            let mut waiting = self.waiting.lock();
            let next = Vec::with_capacity(waiting.lines.len().min(KEPT_CAPACITY));
            (
                std::mem::replace(&mut waiting.lines, next),
                std::mem::take(&mut waiting.events),
            )
        };
        if events > 0 {
            self.append(&mut file, &lines, events);
        }
    }

    fn append(&self, file: &mut Option<RotatingFile>, lines: &[u8], events: usize) -> bool {
        let written = match file {
            Some(file) => file.append(lines),
            None => io::stdout().write_all(lines),
        };
        written
            .inspect_err(|error| self.losses.add(events, error))
            .is_ok()
    }
}
