//! A connection whose options can be changed while hyper owns it.
//!
//! A machine that loses its power closes no connection. Only the kernel can tell it from a slow
//! backend, which acknowledges the request. A short TCP_USER_TIMEOUT cannot always be set, because
//! it also ends an upload that the backend reads slowly.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// After this long the kernel gives up a peer that acknowledges nothing or reads nothing.
pub const DEAD_PEER: Duration = Duration::from_secs(120);

/// Accepted sockets inherit these options.
pub fn tune(socket: &socket2::Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(DEAD_PEER / 2)
            .with_interval(DEAD_PEER / 8),
    )?;
    socket.set_tcp_user_timeout(Some(DEAD_PEER))
}

/// Whether closing the stream resets it, which also discards what has not been sent. That holds
/// when the process is killed too.
pub fn set_reset_at_close(stream: &TcpStream, resets: bool) {
    if let Err(error) = SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO)) {
        tracing::debug!(%error, "cannot set how a connection is closed");
    }
}

pub struct Socket(Arc<Mutex<TcpStream>>);

/// Does not keep the socket open.
#[derive(Clone, Default)]
pub struct Handle(Weak<Mutex<TcpStream>>);

/// The usual timeout comes back when this is dropped.
pub struct ShortTimeout<'a>(&'a Handle);

impl Socket {
    pub fn new(stream: TcpStream) -> (Socket, Handle) {
        let stream = Arc::new(Mutex::new(stream));
        let handle = Handle(Arc::downgrade(&stream));
        (Socket(stream), handle)
    }
}

impl Handle {
    /// The connection fails once sent data has not been acknowledged for so long.
    pub fn shorten_timeout(&self, timeout: Duration) -> ShortTimeout<'_> {
        self.set_timeout(timeout);
        ShortTimeout(self)
    }

    pub fn reset_at_close(&self) {
        if let Some(stream) = self.0.upgrade() {
            set_reset_at_close(&stream.lock(), true);
        }
    }

    #[cfg(test)]
    pub fn timeout(&self) -> Option<Duration> {
        SockRef::from(&*self.0.upgrade()?.lock())
            .tcp_user_timeout()
            .ok()?
    }

    pub fn set_timeout(&self, timeout: Duration) {
        // The kernel takes a signed number of milliseconds.
        let timeout = timeout.min(Duration::from_millis(i32::MAX as u64));
        let Some(stream) = self.0.upgrade() else {
            return;
        };
        if let Err(error) = SockRef::from(&*stream.lock()).set_tcp_user_timeout(Some(timeout)) {
            tracing::debug!(%error, "cannot set the timeout of a connection");
        }
    }
}

impl Drop for ShortTimeout<'_> {
    fn drop(&mut self) {
        self.0.set_timeout(DEAD_PEER);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
