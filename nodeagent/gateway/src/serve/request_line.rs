//! Escapes what nginx takes in the target of an HTTP/1 request and hyper does not, such as the
//! quotes of `curl 'host/?q={"a":1}'`.
//!
//! To add a byte to a body would move the end of its request. So this touches bytes only while
//! every request that hyper has begun is known to have been read to its end. hyper reads no more
//! while it holds a complete head, so what it reads then belongs to a head, and that cannot end
//! before a line does.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Version, header};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::dial::Stream;

/// The requests of one connection.
#[derive(Default)]
pub struct Requests {
    begun: AtomicUsize,
    /// The number of the last one that was read to its end.
    read: AtomicUsize,
}

/// A request whose body has not been read to its end.
pub struct Unread(Arc<Requests>, usize);

impl Requests {
    /// Call it as soon as hyper has the head.
    pub fn begin(self: &Arc<Self>, request: &Request<impl Body>) -> Option<Unread> {
        let number = self.begun.fetch_add(1, SeqCst) + 1;
        if request.version() >= Version::HTTP_2 || request.headers().contains_key(header::UPGRADE) {
            return None;
        }
        if request.body().is_end_stream() {
            self.read.store(number, SeqCst);
            return None;
        }
        Some(Unread(self.clone(), number))
    }
}

impl Unread {
    pub fn finish(self) {
        self.0.read.fetch_max(self.1, SeqCst);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Method,
    Path,
    Query,
    Rest,
}

impl Part {
    /// Moves past a byte. True if that must be escaped.
    fn take(&mut self, byte: u8) -> bool {
        *self = match (*self, byte) {
            (Part::Method, b' ') => Part::Path,
            (Part::Path, b'?') => Part::Query,
            (_, ..=b' ') => Part::Rest,
            (same, _) => same,
        };
        matches!(
            (*self, byte),
            (Part::Path, b'<' | b'>' | b'`') | (Part::Query, b'<' | b'>' | b'"')
        )
    }
}

pub struct Escaping {
    stream: Box<dyn Stream>,
    requests: Arc<Requests>,
    /// The number of requests before the line that `part` is of.
    after: usize,
    part: Part,
    /// What hyper has yet to get of a piece that has grown.
    pending: Bytes,
}

impl Escaping {
    pub fn new(stream: Box<dyn Stream>, requests: Arc<Requests>) -> Escaping {
        Escaping {
            stream,
            requests,
            after: 0,
            part: Part::Method,
            pending: Bytes::new(),
        }
    }

    /// None if the piece stays as it is.
    fn escape(&mut self, piece: &[u8]) -> Option<Vec<u8>> {
        let begun = self.requests.begun.load(SeqCst);
        if self.requests.read.load(SeqCst) != begun {
            return None;
        }
        if std::mem::replace(&mut self.after, begun) != begun {
            self.part = Part::Method;
        }
        let (mut escaped, mut copied) = (Vec::new(), 0);
        for (index, &byte) in piece.iter().enumerate() {
            if self.part == Part::Rest {
                break;
            }
            if self.part.take(byte) {
                escaped.extend(&piece[copied..index]);
                escaped.extend(format!("%{byte:02X}").bytes());
                copied = index + 1;
            }
        }
        (copied > 0).then(|| [&escaped, &piece[copied..]].concat())
    }
}

impl AsyncRead for Escaping {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let Some(escaped) = self.escape(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            self.pending = escaped.into();
            buffer.set_filled(start);
        }
        let count = buffer.remaining().min(self.pending.len());
        buffer.put_slice(&self.pending.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Escaping {
    keelson_process::write_through!(stream);
}
