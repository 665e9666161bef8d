//! Reads a body of unknown length to its end, for a backend that needs the length.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use keelson_routing::rule::Settings;
use parking_lot::Mutex;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncSeekExt, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

use super::failure::{BAD_BODY, Failure, LATE_BODY, TOO_LARGE};
use super::lingering::Lingering;

/// A larger body goes to a file, in pieces of this size.
const IN_MEMORY: usize = 64 << 10;
/// Room is taken in these units, which also limits the number of open files.
const UNIT: u64 = 1 << 20;
const NO_ROOM: Failure = Failure::new(
    StatusCode::SERVICE_UNAVAILABLE,
    "the node has no room to buffer the request's body",
);

pub struct Buffers {
    directory: PathBuf,
    /// One namespace may have half of it.
    capacity: u64,
    taken: Mutex<HashMap<Arc<str>, u64>>,
}

/// Given back when it is dropped.
struct Room {
    buffers: Arc<Buffers>,
    namespace: Arc<str>,
    bytes: u64,
}

pub struct Buffered {
    /// It has no name, so nothing is left after a crash. None if all is in `memory`.
    file: Option<File>,
    memory: Vec<u8>,
    left: u64,
    _room: Room,
}

impl Buffers {
    pub fn new(directory: PathBuf, capacity: u64) -> Arc<Buffers> {
        Arc::new(Buffers {
            directory,
            capacity,
            taken: Mutex::default(),
        })
    }

    pub async fn read(
        self: &Arc<Self>,
        mut body: Lingering,
        namespace: &Arc<str>,
        settings: &Settings,
    ) -> Result<Buffered, Failure> {
        let mut room = Room {
            buffers: self.clone(),
            namespace: namespace.clone(),
            bytes: 0,
        };
        let (mut file, mut memory, mut length) = (None, Vec::new(), 0);
        loop {
            let next = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context));
            let Some(frame) = timeout(settings.timeouts.send, next)
                .await
                .map_err(|_| LATE_BODY)?
            else {
                break;
            };
            let Ok(data) = frame.map_err(|_| BAD_BODY)?.into_data() else {
                continue;
            };
            length += data.len() as u64;
            if settings.max_body_bytes.is_some_and(|limit| length > limit) {
                return Err(TOO_LARGE);
            }
            memory.extend_from_slice(&data);
            if memory.len() > IN_MEMORY {
                room.grow(length)?;
                self.spill(&mut file, &std::mem::take(&mut memory))
                    .await
                    .map_err(|error| self.failed(&error))?;
            }
        }
        if let Some(own) = &mut file {
            room.grow(length)?;
            // A write's error shows only at the next call.
            let written = async {
                own.write_all(&std::mem::take(&mut memory))
                    .await
                    .and(own.flush().await)
                    .and(own.rewind().await)
            };
            written.await.map_err(|error| self.failed(&error))?;
        }
        Ok(Buffered {
            file,
            memory,
            left: length,
            _room: room,
        })
    }

    async fn spill(&self, file: &mut Option<File>, bytes: &[u8]) -> io::Result<()> {
        let file = match file {
            Some(file) => file,
            None => {
                let directory = self.directory.clone();
                file.insert(
                    keelson_process::spawn_blocking(|| tempfile::tempfile_in(directory))
                        .await??
                        .into(),
                )
            }
        };
        file.write_all(bytes).await
    }

    fn failed(&self, error: &io::Error) -> Failure {
        tracing::warn!(directory = %self.directory.display(), %error, "cannot buffer a request's body");
        NO_ROOM
    }
}

impl Room {
    fn grow(&mut self, length: u64) -> Result<(), Failure> {
        let (more, capacity) = (
            length.next_multiple_of(UNIT) - self.bytes,
            self.buffers.capacity,
        );
        if length > capacity / 2 {
            return Err(Failure::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the body is too large to be buffered; send it with a length",
            ));
        }
        let mut taken = self.buffers.taken.lock();
        let own = taken.get(&self.namespace).copied().unwrap_or_default();
        if own + more > capacity / 2 || taken.values().sum::<u64>() + more > capacity {
            return Err(NO_ROOM);
        }
        taken.insert(self.namespace.clone(), own + more);
        self.bytes += more;
        Ok(())
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        let mut taken = self.buffers.taken.lock();
        match taken.get_mut(&self.namespace) {
            Some(own) if *own > self.bytes => *own -= self.bytes,
            _ => _ = taken.remove(&self.namespace),
        }
    }
}

impl Body for Buffered {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Buffered {
            file, memory, left, ..
        } = self.get_mut();
        if let Some(file) = file.as_mut().filter(|_| *left > 0) {
            memory.resize(IN_MEMORY, 0);
            let mut piece = ReadBuf::new(memory);
            ready!(Pin::new(file).poll_read(context, &mut piece))?;
            let count = piece.filled().len();
            memory.truncate(count);
        }
        *left -= memory.len() as u64;
        Poll::Ready((!memory.is_empty()).then(|| Ok(Frame::data(std::mem::take(memory).into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_leaves_half_of_the_room_to_the_others() {
        let buffers = Buffers::new(PathBuf::new(), 8 * UNIT);
        let take = |namespace: &str| {
            let mut room = Room {
                buffers: buffers.clone(),
                namespace: namespace.into(),
                bytes: 0,
            };
            room.grow(1).ok().map(|()| room)
        };
        let rooms = ["a", "b", "c"]
            .map(|namespace| Vec::from_iter((0..40).filter_map(|_| take(namespace))));
        assert_eq!(rooms.each_ref().map(Vec::len), [4, 4, 0]);
        drop(rooms);
        assert!(buffers.taken.lock().is_empty());
    }
}
