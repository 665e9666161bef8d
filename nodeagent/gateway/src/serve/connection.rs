//! One client's connection: TLS, then HTTP/1.1 or HTTP/2, under timeouts.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use keelson_routing::forward::Transport;
use keelson_routing::rule::Timeouts;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::dial::{MAX_HEADER_BYTES, Stream};
use super::peer::{Activity, Peer, Record};
use super::request_line::Escaping;
use super::slots::Slot;
use super::socket::Socket;
use super::tls::{self, Accepted};
use super::{Server, proxy_protocol, request, tcp};

const CHECK: Duration = Duration::from_secs(5);
/// For the TLS handshake, and again for the headers of the first request.
const FIRST_REQUEST: Duration = Duration::from_secs(10);
/// From the end of a response to the complete headers of the next request.
const KEEP_ALIVE: Duration = Duration::from_secs(75);
/// For a client that takes nothing of its responses.
const STALLED: Duration = Duration::from_secs(60);
/// At the shutdown, for the request of a client that has just connected. hyper would close its
/// connection as an idle one.
const LAST_CALL: Duration = Duration::from_millis(200);
const MAX_STREAMS: u32 = 128;

static HTTP: LazyLock<Builder<TokioExecutor>> = LazyLock::new(|| {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .max_buf_size(MAX_HEADER_BYTES as usize)
        .header_read_timeout(None);
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_send_buf_size(64 << 10);
    builder
});

/// None if the gateway does not serve that port.
fn is_encrypted(server: &Server, destination: SocketAddr) -> Option<bool> {
    let routes = server.routes.load();
    Some(
        routes
            .table
            .frontends
            .get(&routes.table.site(destination.ip(), destination.port()))?
            .tls,
    )
}

/// A connection to one of the gateway's own ports that never leaves the process, and so needs no
/// encryption. See [`Peer::stands_for_client`].
pub fn to_itself(
    server: &Arc<Server>,
    destination: SocketAddr,
    tls: bool,
    stands_for_client: bool,
) -> io::Result<Box<dyn Stream>> {
    // Not the node's address, which an address list may admit while it keeps pods out.
    let client = server
        .dialer
        .sources
        .lock()
        .first()
        .copied()
        .unwrap_or(IpAddr::from([0, 0, 0, 0]));
    let slot = server
        .connections
        .take(client)
        .filter(|_| is_encrypted(server, destination) == Some(tls));
    let mut peer = Peer::new(
        server.clone(),
        client,
        destination,
        slot.ok_or(io::ErrorKind::ConnectionRefused)?,
    );
    (peer.tls, peer.stands_for_client) = (tls, stands_for_client);
    let (near, far) = tokio::io::duplex(64 << 10);
    server
        .tasks
        .spawn(async move { converse(&Arc::new(peer), Box::new(far)).await });
    Ok(Box::new(near))
}

pub async fn serve(
    server: Arc<Server>,
    mut stream: TcpStream,
    mut address: IpAddr,
    destination: SocketAddr,
    mut slot: Slot,
) {
    if server
        .proxy_protocol_from
        .iter()
        .any(|range| range.contains(&address))
    {
        let Ok(Some(client)) = Box::pin(timeout(
            FIRST_REQUEST,
            proxy_protocol::read(&mut stream, address),
        ))
        .await
        else {
            return server.observer.closed("proxy_protocol");
        };
        // All clients of a load balancer would else have one share of the connections between them.
        drop(slot);
        let Some(own) = server.connections.take(client) else {
            return server.observer.closed("too_many_connections");
        };
        (address, slot) = (client, own);
    }
    let _counted = server.observer.connection();
    let forwarded = {
        let routes = server.routes.load();
        routes
            .forward(Transport::Tcp, destination)
            .map(|forward| tcp::backend(&routes, &forward.backends))
    };
    if let Some(backend) = forwarded {
        let joining = async {
            tcp::join(
                &server,
                stream,
                &[],
                &*backend?,
                Timeouts::default().connect,
            )
            .await
        };
        if Box::pin(joining).await.is_none() {
            server.observer.closed("no_backend");
        }
        return;
    }
    let Some(tls) = is_encrypted(&server, destination) else {
        return;
    };
    let (stream, socket, greeting): (Box<dyn Stream>, _, _) = match tls {
        false => {
            let (stream, socket) = Socket::new(stream);
            (Box::new(stream), socket, None)
        }
        // Boxed, so that a connection does not carry the handshake's state for its whole life.
        true => match Box::pin(timeout(
            FIRST_REQUEST,
            tls::accept(&server, stream, destination),
        ))
        .await
        {
            Ok(Ok(Accepted::Terminated(stream, socket, greeting))) => {
                (stream, socket, Some(greeting))
            }
            Ok(Ok(Accepted::Passthrough {
                stream,
                hello,
                rule,
            })) => {
                if Box::pin(tcp::pass_through(&server, stream, address, &hello, &rule))
                    .await
                    .is_none()
                {
                    server.observer.closed("passthrough_failed");
                }
                return;
            }
            Ok(Err(error)) => {
                tracing::debug!(client = %address, %error, "TLS handshake failed");
                return server.observer.closed("tls_handshake");
            }
            Err(_) => return server.observer.closed("slow_client"),
        },
    };
    let mut peer = Peer::new(server, address, destination, slot);
    (peer.socket, peer.tls, peer.greeting) = (socket, tls, greeting);
    converse(&Arc::new(peer), stream).await;
}

async fn converse(peer: &Arc<Peer>, stream: Box<dyn Stream>) {
    let own = peer.clone();
    let service = service_fn(move |request| {
        // Not inside the future, which is never polled for a stream that was reset at once.
        let record = Record::begin(own.clone(), &request);
        Box::pin(async move { Ok::<_, !>(request::respond(request, record).await) })
    });
    let stream = Escaping::new(stream, peer.requests.clone());
    let mut connection = pin!(HTTP.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let (observer, activity, shutdown) = (
        &peer.server.observer,
        &peer.activity,
        peer.server.shutdown.child(),
    );
    tokio::select! {
        biased;
        () = activity.flooded.notified() => return observer.closed("reset_flood"),
        outcome = connection.as_mut() => {
            if outcome.is_err_and(|error| error.downcast_ref().is_some_and(hyper::Error::is_parse)) {
                observer.closed("malformed_request");
            }
            return;
        }
        is_idle = overdue(activity) => if !is_idle { return observer.closed("slow_client") },
        () = async { shutdown.begun().await; sleep(LAST_CALL).await } => {}
    }
    connection.as_mut().graceful_shutdown();
    // A request may have arrived just now, and is served to its end.
    tokio::select! {
        _ = connection => {}
        () = activity.flooded.notified() => {}
        _ = overdue(activity) => {}
    }
}

/// Resolves when the connection has been silent for too long: true if it is merely idle between
/// requests.
async fn overdue(activity: &Activity) -> bool {
    let (mut silent, mut has_served) = (Duration::ZERO, false);
    loop {
        sleep(CHECK).await;
        activity.cancelled.store(0, Relaxed);
        silent += CHECK;
        if activity.progressed.swap(false, Relaxed) {
            (silent, has_served) = (Duration::ZERO, true);
        }
        let is_idle = activity.in_flight.load(Relaxed) == 0;
        if is_idle
            && silent
                >= if has_served {
                    KEEP_ALIVE
                } else {
                    FIRST_REQUEST
                }
        {
            return has_served;
        }
        if activity.blocked.load(Relaxed) > 0 && silent >= STALLED {
            return false;
        }
    }
}
