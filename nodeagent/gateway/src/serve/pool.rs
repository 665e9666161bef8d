//! The connections to one endpoint: idle ones for HTTP/1.1, and one shared by all requests for HTTP/2.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_routing::rule::Protocol;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::body::Upload;
use super::dial::{self, Dialer, MOST_HEADER_BYTES, Stream};
use super::socket::{Handle, Socket};

const MOST_IDLE: usize = 256;
/// A connection takes no request after this. NetworkPolicies are checked only when one is opened.
const LONGEST_USE: Duration = Duration::from_secs(300);
/// Idle connections are closed between one and two of these after their last request.
const IDLE: Duration = Duration::from_secs(25);

pub struct Pool {
    address: SocketAddr,
    protocol: Protocol,
    state: Mutex<State>,
    /// Held while an HTTP/2 connection is opened, so that a burst of requests opens one.
    opening: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The last used at the end.
    idle: Vec<Idle>,
    retired_at: Option<Instant>,
    is_swept: bool,
}

struct Idle {
    sender: Sender,
    socket: Handle,
    opened: Instant,
    /// It has been used since the last sweep.
    is_fresh: bool,
}

enum Sender {
    Http1(http1::SendRequest<Upload>),
    Http2(http2::SendRequest<Upload>),
}

/// A connection for one request. It is to be kept until the response has been read, and then goes back to its pool.
pub struct Lease {
    sender: Option<Sender>,
    pub socket: Handle,
    opened: Instant,
    pool: Weak<Pool>,
    pub is_reused: bool,
}

impl Pool {
    pub fn new(address: SocketAddr, protocol: Protocol) -> Pool {
        Pool { address, protocol, state: Mutex::default(), opening: tokio::sync::Mutex::default() }
    }

    pub fn retire(&self) {
        let mut state = self.state.lock();
        state.idle.clear();
        state.retired_at = Some(Instant::now());
    }

    pub fn reuse(self: &Arc<Self>) -> Option<Lease> {
        let mut state = self.state.lock();
        while let Some(Idle { sender, socket, opened, .. }) = state.idle.pop() {
            let is_open = match &sender {
                Sender::Http1(sender) => sender.is_ready(),
                Sender::Http2(sender) => !sender.is_closed(),
            };
            if is_open && opened.elapsed() < LONGEST_USE {
                if let Sender::Http2(shared) = &sender {
                    let (sender, socket) = (Sender::Http2(shared.clone()), socket.clone());
                    state.idle.push(Idle { sender, socket, opened, is_fresh: true });
                }
                return Some(Lease {
                    sender: Some(sender),
                    socket,
                    opened,
                    pool: Arc::downgrade(self),
                    is_reused: true,
                });
            }
        }
        None
    }

    pub async fn open(self: &Arc<Self>, dialer: &Dialer) -> io::Result<Lease> {
        let opened = Instant::now();
        let (sender, socket) = if self.protocol.http2 {
            let _alone = self.opening.lock().await;
            if let Some(lease) = self.reuse() {
                return Ok(lease);
            }
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // Many clients share the connection, and one that reads slowly must not use up its window.
            builder.initial_stream_window_size(256 << 10).initial_connection_window_size(1 << 30);
            builder.max_header_list_size(MOST_HEADER_BYTES).max_send_buf_size(64 << 10);
            let (stream, socket) = self.stream(dialer).await?;
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            self.put(Sender::Http2(sender.clone()), socket.clone(), opened);
            (Sender::Http2(sender), socket)
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(MOST_HEADER_BYTES as usize);
            let (stream, socket) = self.stream(dialer).await?;
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            (Sender::Http1(sender), socket)
        };
        Ok(Lease { sender: Some(sender), socket, opened, pool: Arc::downgrade(self), is_reused: false })
    }

    async fn stream(&self, dialer: &Dialer) -> io::Result<(TokioIo<Box<dyn Stream>>, Handle)> {
        let (stream, handle) = Socket::new(dialer.connect(self.address).await?);
        let stream = if self.protocol.tls {
            dial::encrypt(stream, self.address.ip(), self.protocol.http2).await?
        } else {
            Box::new(stream)
        };
        Ok((TokioIo::new(stream), handle))
    }

    fn put(self: &Arc<Self>, sender: Sender, socket: Handle, opened: Instant) {
        let mut state = self.state.lock();
        if state.idle.len() < MOST_IDLE && state.retired_at.is_none_or(|retired| opened > retired) {
            state.idle.push(Idle { sender, socket, opened, is_fresh: true });
            if !std::mem::replace(&mut state.is_swept, true) {
                let pool = Arc::downgrade(self);
                tokio::spawn(async move { keelson_process::supervised!("idle-connections", sweep(&pool)).await });
            }
        }
    }
}

/// Runs while the pool has connections.
async fn sweep(pool: &Weak<Pool>) {
    loop {
        tokio::time::sleep(IDLE).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut state = pool.state.lock();
        state.idle.retain_mut(|idle| std::mem::take(&mut idle.is_fresh));
        if state.idle.is_empty() {
            (state.idle, state.is_swept) = (Vec::new(), false);
            return;
        }
    }
}

impl Lease {
    /// The error has the request if nothing of it was sent.
    pub async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match self.sender.as_mut().expect("it is taken only when the lease is dropped") {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(sender) => sender.try_send_request(request).await,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let (Some(Sender::Http1(mut sender)), Some(pool)) = (self.sender.take(), self.pool.upgrade()) else { return };
        let (socket, opened) = (self.socket.clone(), self.opened);
        if sender.is_ready() {
            pool.put(Sender::Http1(sender), socket, opened);
        } else if let (false, Ok(runtime)) = (sender.is_closed(), tokio::runtime::Handle::try_current()) {
            // Its task has not yet seen that the exchange has ended, or will close it because the exchange was cut short.
            runtime.spawn(async move {
                if let Ok(Ok(())) = tokio::time::timeout(IDLE, sender.ready()).await {
                    pool.put(Sender::Http1(sender), socket, opened);
                }
            });
        }
    }
}
