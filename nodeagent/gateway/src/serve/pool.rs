//! The connections to one endpoint: idle ones for HTTP/1.1, and for HTTP/2 as few shared ones as
//! the endpoint's limit of streams allows.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_routing::backend_tls::Validation;
use keelson_routing::rule::Protocol;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::time::Instant;

use super::dial::{self, MAX_HEADER_BYTES, Stream};
use super::socket::{DEAD_PEER, Handle, Socket};
use super::upload::Upload;
use super::{Server, verify};

const MAX_IDLE: usize = 256;
/// A connection takes no request after this. NetworkPolicies are checked only when one is opened.
const MAX_USE_TIME: Duration = Duration::from_secs(300);
/// Idle connections are closed between one and two of these after their last request.
const IDLE: Duration = Duration::from_secs(25);

#[derive(Clone, PartialEq, Eq)]
pub struct Transport {
    pub protocol: Protocol,
    pub way: Way,
    /// The certificate validation that a BackendTLSPolicy requires.
    pub validation: Option<Arc<Validation>>,
}

impl Transport {
    pub fn new(protocol: Protocol, way: Way, validation: Option<Arc<Validation>>) -> Transport {
        Transport {
            protocol: Protocol {
                tls: protocol.tls || validation.is_some(),
                ..protocol
            },
            way,
            validation,
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub enum Way {
    /// To an endpoint of a Service.
    Endpoint,
    /// To an address of this host, which TLS names to it.
    Named(Arc<str>),
    /// To this gateway, within its process.
    Own,
    /// The same, for a sign-on at the host of the client's request.
    OwnHost,
}

pub struct Pool {
    address: SocketAddr,
    pub transport: Transport,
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
    /// Each request on the connection holds one reference.
    Http2(Arc<Shared>),
}

type Connection = http2::Connection<TokioIo<Box<dyn Stream>>, Upload, TokioExecutor>;

struct Shared {
    sender: http2::SendRequest<Upload>,
    /// Only it knows the endpoint's limit of streams. Its task owns it.
    connection: Weak<Mutex<Connection>>,
}

impl Shared {
    fn has_room(self: &Arc<Self>) -> bool {
        self.connection
            .upgrade()
            .is_some_and(|it| Arc::strong_count(self) <= it.lock().current_max_send_streams())
    }
}

/// A connection for one request. It is to be kept until the response has been read, and then goes
/// back to its pool.
pub struct Lease {
    sender: Option<Sender>,
    pub socket: Handle,
    opened: Instant,
    pool: Weak<Pool>,
    pub is_reused: bool,
    is_prolonged: bool,
}

impl Pool {
    pub fn new(address: SocketAddr, transport: Transport) -> Pool {
        Pool {
            address,
            transport,
            state: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
        }
    }

    pub fn retire(&self) {
        let mut state = self.state.lock();
        state.idle.clear();
        state.retired_at = Some(Instant::now());
    }

    pub fn reuse(self: &Arc<Self>) -> Option<Lease> {
        let mut state = self.state.lock();
        // From the end, so that the others fall idle for good.
        for index in (0..state.idle.len()).rev() {
            let idle = &mut state.idle[index];
            let is_young = idle.opened.elapsed() < MAX_USE_TIME;
            match &idle.sender {
                Sender::Http2(shared) if is_young && !shared.sender.is_closed() => {
                    // hyper would keep a further request waiting until another stream ends, which
                    // may take hours.
                    if shared.has_room() {
                        idle.is_fresh = true;
                        return Some(self.lease(
                            Sender::Http2(shared.clone()),
                            idle.socket.clone(),
                            idle.opened,
                            true,
                        ));
                    }
                }
                Sender::Http1(sender) if is_young && sender.is_ready() => {
                    let Idle {
                        sender,
                        socket,
                        opened,
                        ..
                    } = state.idle.remove(index);
                    return Some(self.lease(sender, socket, opened, true));
                }
                _ => drop(state.idle.remove(index)),
            }
        }
        None
    }

    fn lease(
        self: &Arc<Self>,
        sender: Sender,
        socket: Handle,
        opened: Instant,
        is_reused: bool,
    ) -> Lease {
        Lease {
            sender: Some(sender),
            socket,
            opened,
            pool: Arc::downgrade(self),
            is_reused,
            is_prolonged: false,
        }
    }

    pub async fn open(self: &Arc<Self>, server: &Arc<Server>) -> io::Result<Lease> {
        let opened = Instant::now();
        let (sender, socket) = if self.transport.protocol.http2 {
            let _alone = self.opening.lock().await;
            if let Some(lease) = self.reuse() {
                return Ok(lease);
            }
            let mut builder = http2::Builder::new(TokioExecutor::new());
            // Many clients share the connection, and one that reads slowly must not use up its
            // window.
            builder
                .initial_stream_window_size(256 << 10)
                .initial_connection_window_size(1 << 30);
            builder
                .max_header_list_size(MAX_HEADER_BYTES)
                .max_send_buf_size(64 << 10);
            // Until the endpoint has told its limit. It would refuse the streams beyond that.
            builder.initial_max_send_streams(1);
            let (stream, socket) = self.stream(server).await?;
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            let connection = Arc::new(Mutex::new(connection));
            let sender = Arc::new(Shared {
                sender,
                connection: Arc::downgrade(&connection),
            });
            keelson_process::spawn(std::future::poll_fn(move |context| {
                Pin::new(&mut *connection.lock()).poll(context)
            }));
            self.put(Sender::Http2(sender.clone()), socket.clone(), opened);
            (Sender::Http2(sender), socket)
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(MAX_HEADER_BYTES as usize);
            let (stream, socket) = self.stream(server).await?;
            let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
            keelson_process::spawn(connection.with_upgrades());
            (Sender::Http1(sender), socket)
        };
        Ok(self.lease(sender, socket, opened, false))
    }

    async fn stream(&self, server: &Arc<Server>) -> io::Result<(TokioIo<Box<dyn Stream>>, Handle)> {
        let Transport {
            protocol,
            way,
            validation,
        } = &self.transport;
        let name = match way {
            Way::Own | Way::OwnHost => {
                return Ok((
                    TokioIo::new((server.connect_to_itself)(
                        server,
                        self.address,
                        protocol.tls,
                        *way == Way::OwnHost,
                    )?),
                    Handle::default(),
                ));
            }
            Way::Named(host) => ServerName::try_from(host.to_string()).ok(),
            Way::Endpoint => None,
        };
        let (stream, handle) = Socket::new(server.dialer.connect(self.address).await?);
        let stream = if let Some(validation) = validation {
            let trusted = (
                validation.clone(),
                verify::authorities(validation, &server.secrets.load().authorities),
            );
            verify::encrypt(stream, trusted, protocol.http2, &server.signing).await?
        } else if protocol.tls {
            dial::encrypt(
                stream,
                name.unwrap_or(self.address.ip().into()),
                protocol.http2,
            )
            .await?
        } else {
            Box::new(stream)
        };
        Ok((TokioIo::new(stream), handle))
    }

    fn put(self: &Arc<Self>, sender: Sender, socket: Handle, opened: Instant) {
        let mut state = self.state.lock();
        if state.idle.len() < MAX_IDLE && state.retired_at.is_none_or(|retired| opened > retired) {
            state.idle.push(Idle {
                sender,
                socket,
                opened,
                is_fresh: true,
            });
            if !std::mem::replace(&mut state.is_swept, true) {
                let pool = Arc::downgrade(self);
                keelson_process::spawn(async move {
                    keelson_process::supervised!("idle-connections", sweep(&pool)).await
                });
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
        state
            .idle
            .retain_mut(|idle| std::mem::take(&mut idle.is_fresh));
        if state.idle.is_empty() {
            (state.idle, state.is_swept) = (Vec::new(), false);
            return;
        }
    }
}

impl Lease {
    /// The kernel gives up a peer that reads nothing, however long the request's own timeout is.
    /// HTTP/2 is read all the time.
    pub fn allow_pause(&mut self, longest: Duration) {
        self.is_prolonged = longest > DEAD_PEER && matches!(self.sender, Some(Sender::Http1(_)));
        if self.is_prolonged {
            self.socket.set_timeout(longest.saturating_add(DEAD_PEER));
        }
    }

    /// The error has the request if nothing of it was sent.
    #[expect(
        clippy::result_large_err,
        reason = "it is the error of hyper, and is matched at once"
    )]
    pub async fn send(
        &mut self,
        request: Request<Upload>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Upload>>> {
        match self
            .sender
            .as_mut()
            .expect("it is taken only when the lease is dropped")
        {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(shared) => shared.sender.clone().try_send_request(request).await,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let (Some(Sender::Http1(mut sender)), Some(pool)) =
            (self.sender.take(), self.pool.upgrade())
        else {
            return;
        };
        let (socket, opened) = (self.socket.clone(), self.opened);
        if self.is_prolonged {
            socket.set_timeout(DEAD_PEER);
        }
        if sender.is_ready() {
            pool.put(Sender::Http1(sender), socket, opened);
        } else if let (false, Ok(runtime)) =
            (sender.is_closed(), tokio::runtime::Handle::try_current())
        {
            // Its task has not yet seen that the exchange has ended, or will close it because the
            // exchange was cut short.
            keelson_process::spawn_on(&runtime, async move {
                if let Ok(Ok(())) = tokio::time::timeout(IDLE, sender.ready()).await {
                    pool.put(Sender::Http1(sender), socket, opened);
                }
            });
        }
    }
}
