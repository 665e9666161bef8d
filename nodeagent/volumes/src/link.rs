//! A copier's connection to `keelson`, which all its threads share.

use std::io::{self, BufWriter};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use keelson_volumes::copier::{Message, Request, Response, frame};
use parking_lot::Mutex;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

pub struct Link {
    socket: UnixStream,
    sending: Mutex<()>,
    /// A lock that is held from a request until its response.
    calling: Mutex<()>,
    /// Why the connection has ended. All threads check this, or `rustic_core` would go on to read
    /// the rest of the volume.
    failure: OnceLock<String>,
    bytes: AtomicU64,
    has_advanced: AtomicBool,
    is_waiting: AtomicBool,
}

pub struct Reply {
    pub files: Response,
    pub content: Vec<u8>,
}

impl Link {
    pub fn new(socket: UnixStream) -> Link {
        let (sending, calling, failure, bytes, has_advanced, is_waiting) = Default::default();
        Link {
            socket,
            sending,
            calling,
            failure,
            bytes,
            has_advanced,
            is_waiting,
        }
    }

    pub fn send(&self, message: &Message, payload: &[&[u8]]) -> io::Result<()> {
        let _sending = self.sending.lock();
        frame::write(
            BufWriter::with_capacity(BUFFER_BYTES, &self.socket),
            message,
            payload,
        )
    }

    pub fn call(
        &self,
        repository: usize,
        request: Request,
        payload: &[&[u8]],
    ) -> io::Result<Reply> {
        let _calling = self.calling.lock();
        self.check()?;
        let sent = self.send(
            &Message::Request {
                repository,
                request,
            },
            payload,
        );
        let reply = sent
            .and_then(|()| frame::read(&self.socket))
            .map(|(files, content)| Reply { files, content });
        reply.inspect_err(|error| self.fail(error))
    }

    fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| error.to_string());
    }

    /// Fails once the connection to `keelson` has ended.
    pub fn check(&self) -> io::Result<()> {
        self.failure
            .get()
            .map_or(Ok(()), |failure| Err(io::Error::other(failure.clone())))
    }

    /// Records progress of this many bytes. Fails once the connection has ended.
    pub fn advance(&self, bytes: usize) -> io::Result<()> {
        self.bytes.fetch_add(bytes as u64, Relaxed);
        self.has_advanced.store(true, Relaxed);
        self.check()
    }

    pub fn moved_bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Runs `wait`, and reports progress meanwhile. `wait` must have a timeout of its own.
    pub fn waiting<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.is_waiting.store(true, Relaxed);
        let outcome = wait();
        self.is_waiting.store(false, Relaxed);
        outcome
    }

    pub fn reporting_progress<T>(&self, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            let (_working, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                while finished.recv_timeout(PROGRESS_INTERVAL)
                    == Err(mpsc::RecvTimeoutError::Timeout)
                {
                    let is_alive =
                        self.has_advanced.swap(false, Relaxed) || self.is_waiting.load(Relaxed);
                    if is_alive
                        && let Err(error) = self.send(&Message::Progress(self.moved_bytes()), &[])
                    {
                        self.fail(&error);
                    }
                }
            });
            work()
        })
    }
}
