//! A connection of the REST door, and a second way to write to it.
//!
//! The HTTP server looks at requests, timers and buffers each time it has something to write, which for an event of a watch
//! is more work than all the rest. An answer that goes on for hours may write its chunks itself, by a [`Line`], while the
//! server has nothing to write: bytes of the two never mix.
//!
//! The server hands over what follows a request only for a WebSocket. For SPDY a line takes the reading side from it.

use std::{
    cell::{Cell, RefCell},
    io::{self, IoSlice},
    pin::Pin,
    rc::{Rc, Weak},
    task::{Context, Poll, Waker, ready},
};

use actix_web::{FromRequest, HttpRequest, dev, error::PayloadError, http::Version, rt::net::TcpStream, web};
use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::ReaderStream;

/// What is read at once of a connection that was taken over.
const READ: usize = 32 * 1024;

pub type TlsStream = actix_tls::accept::rustls_0_23::TlsStream<TcpStream>;

/// The HTTP server's end.
pub struct Connection<Stream = TlsStream>(Rc<Shared<Stream>>);

/// The other way to write, for as long as the HTTP server keeps the connection.
pub struct Line<Stream = TlsStream>(Weak<Shared<Stream>>);

struct Shared<Stream> {
    stream: RefCell<Stream>,
    /// Nobody has anything to write that is not on its way.
    is_clear: Cell<bool>,
    /// What the stream had no room for when a line wrote it. It goes before anything else.
    rest: RefCell<Bytes>,
    /// The HTTP server reads nothing.
    is_taken: Cell<bool>,
    /// The HTTP server, if it has wanted to since.
    waiting: Cell<Option<Waker>>,
    /// Who reads in its place, and must hear of the connection's end.
    reader: Cell<Option<Waker>>,
}

/// The reading side of a connection. It goes back to the HTTP server only if nobody has used it: the upgrade was refused.
struct Input {
    line: Line,
    is_used: bool,
}

impl AsyncRead for Input {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.is_used = true;
        let Some(shared) = self.line.0.upgrade() else { return Poll::Ready(Ok(())) };
        shared.reader.set(Some(context.waker().clone()));
        Pin::new(&mut *shared.stream.borrow_mut()).poll_read(context, buffer)
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        if let Some(shared) = self.line.0.upgrade().filter(|_| !self.is_used) {
            shared.is_taken.set(false);
            shared.waiting.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl<Stream> Drop for Shared<Stream> {
    fn drop(&mut self) {
        self.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl<Stream: AsyncWrite + Unpin> Connection<Stream> {
    pub fn new(stream: Stream) -> Self {
        Self(Rc::new(Shared {
            stream: RefCell::new(stream),
            is_clear: Cell::new(true),
            rest: RefCell::default(),
            is_taken: Cell::new(false),
            waiting: Cell::new(None),
            reader: Cell::new(None),
        }))
    }

    pub fn line(&self) -> Line<Stream> {
        Line(Rc::downgrade(&self.0))
    }

    pub fn with_stream<Found>(&self, look: impl FnOnce(&Stream) -> Found) -> Found {
        look(&self.0.stream.borrow())
    }
}

impl Line {
    /// None: the connection has ended.
    pub fn with_stream<Found>(&self, read: impl FnOnce(&TlsStream) -> Found) -> Option<Found> {
        self.0.upgrade().map(|shared| read(&shared.stream.borrow()))
    }

    /// Of the connection that a request came on, if the answer's chunks may be written there: over HTTP/2 many answers share
    /// one connection, and HTTP/1.0 knows no chunks.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        let line = request.conn_data::<Self>().filter(|_| request.version() == Version::HTTP_11)?;
        Some(Self(line.0.clone()))
    }

    /// All that the client sends from now on, as the body of its request.
    pub fn take_input(self, request: &HttpRequest) -> actix_web::Result<web::Payload> {
        if let Some(shared) = self.0.upgrade() {
            shared.is_taken.set(true);
        }
        let input = ReaderStream::with_capacity(Input { line: self, is_used: false }, READ);
        let payload = input.map_err(PayloadError::Io).boxed_local();
        web::Payload::from_request(request, &mut dev::Payload::Stream { payload }).into_inner()
    }
}

impl<Stream: AsyncWrite + Unpin> Line<Stream> {
    /// Whether [`write`](Self::write) may be called. If not, the HTTP server has to run first.
    pub fn is_clear(&self) -> bool {
        self.0.upgrade().is_some_and(|shared| shared.is_clear.get())
    }

    /// Writes whole chunks. What does not go at once goes with the HTTP server's next look at the connection, and until then
    /// it is not clear. So it is after an error, which the server will meet, too.
    pub fn write(&self, mut chunks: Bytes) {
        let Some(shared) = self.0.upgrade() else { return };
        shared.is_clear.set(false);
        // The server waits for the connection, not this caller.
        let mut nobody = Context::from_waker(Waker::noop());
        let mut stream = shared.stream.borrow_mut();
        while !chunks.is_empty() {
            match Pin::new(&mut *stream).poll_write(&mut nobody, &chunks) {
                Poll::Ready(Ok(length)) if length > 0 => chunks.advance(length),
                _ => {
                    shared.rest.replace(chunks);
                    return;
                }
            }
        }
        let is_flushed = matches!(Pin::new(&mut *stream).poll_flush(&mut nobody), Poll::Ready(Ok(())));
        shared.is_clear.set(is_flushed);
    }
}

impl<Stream: AsyncWrite + Unpin> Shared<Stream> {
    fn poll_rest(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut rest = self.rest.borrow_mut();
        while !rest.is_empty() {
            let length = ready!(Pin::new(&mut *self.stream.borrow_mut()).poll_write(context, &rest))?;
            if length == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            rest.advance(length);
        }
        Poll::Ready(Ok(()))
    }
}

impl<Stream: AsyncRead + Unpin> AsyncRead for Connection<Stream> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.0.is_taken.get() {
            self.0.waiting.set(Some(context.waker().clone()));
            return Poll::Pending;
        }
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_read(context, buffer)
    }
}

impl<Stream: AsyncWrite + Unpin> AsyncWrite for Connection<Stream> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.is_clear.set(false);
        ready!(self.0.poll_rest(context))?;
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.is_clear.set(false);
        ready!(self.0.poll_rest(context))?;
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.stream.borrow().is_write_vectored()
    }

    /// The HTTP server calls it when it has handed over all that it had to write.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.0.poll_rest(context))?;
        ready!(Pin::new(&mut *self.0.stream.borrow_mut()).poll_flush(context))?;
        self.0.is_clear.set(true);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.0.poll_rest(context))?;
        Pin::new(&mut *self.0.stream.borrow_mut()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn what_a_line_writes_stays_whole_and_in_order() {
        let (ours, mut theirs) = tokio::io::duplex(8);
        let mut connection = Connection::new(ours);
        let line = connection.line();
        connection.write_all(b"head").await.expect("room");
        assert!(!line.is_clear(), "the server has not said that this is all");
        connection.flush().await.expect("room");
        assert!(line.is_clear());
        line.write(Bytes::from_static(b"one"));
        assert!(line.is_clear());
        line.write(Bytes::from_static(b"and two"));
        assert!(!line.is_clear(), "there was room for one byte");
        assert!(connection.flush().now_or_never().is_none());

        let mut found = [0; 14];
        theirs.read_exact(&mut found[..8]).await.expect("bytes");
        connection.write_all(b"!").await.expect("room");
        connection.flush().await.expect("room");
        assert!(line.is_clear());
        drop(connection);
        assert!(!line.is_clear());
        let mut rest = Vec::new();
        theirs.read_to_end(&mut rest).await.expect("bytes");
        assert_eq!([&found[..8], &rest].concat(), b"headoneand two!");
    }
}
