//! One client's connection: TLS, then HTTP/1.1 or HTTP/2, under timeouts.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use keelson_routing::rule::Rule;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::dial::{MOST_HEADER_BYTES, Stream};
use super::peer::{Activity, Peer, Record};
use super::slots::Slot;
use super::tls::{self, Accepted};
use super::{Server, choose, forward, headers, request};

const CHECK: Duration = Duration::from_secs(5);
/// For the TLS handshake, and again for the headers of the first request.
const FIRST_REQUEST: Duration = Duration::from_secs(10);
/// From the end of a response to the complete headers of the next request.
const KEEP_ALIVE: Duration = Duration::from_secs(75);
/// For a client that takes nothing of its responses.
const STALLED: Duration = Duration::from_secs(60);
/// At the shutdown, for the request of a client that has just connected. hyper would close its connection as an idle one.
const LAST_CALL: Duration = Duration::from_millis(200);
const MOST_STREAMS: u32 = 128;

static HTTP: LazyLock<Builder<TokioExecutor>> = LazyLock::new(|| {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(MOST_HEADER_BYTES as usize).header_read_timeout(None);
    builder
        .http2()
        .max_concurrent_streams(MOST_STREAMS)
        .max_header_list_size(MOST_HEADER_BYTES)
        .max_send_buf_size(64 << 10);
    builder
});

pub async fn serve(server: Arc<Server>, stream: TcpStream, address: IpAddr, destination: SocketAddr, slot: Slot) {
    let routes = server.routes.load();
    let frontend = routes.table.frontends.get(&routes.table.site(destination.ip(), destination.port()));
    let Some(tls) = frontend.map(|frontend| frontend.tls) else { return };
    drop(routes);
    let _counted = server.observer.connection();
    let stream: Box<dyn Stream> = match tls {
        false => Box::new(stream),
        // Boxed, so that a connection does not carry the handshake's state for its whole life.
        true => match Box::pin(timeout(FIRST_REQUEST, tls::accept(&server, stream, destination))).await {
            Ok(Ok(Accepted::Terminated(stream))) => stream,
            Ok(Ok(Accepted::Passthrough { stream, hello, rule })) => {
                if Box::pin(pass_through(&server, stream, address, &hello, &rule)).await.is_none() {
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
    let peer = Arc::new(Peer {
        address_value: HeaderValue::try_from(address.to_string()).expect("an address is a valid value"),
        port_value: destination.port().into(),
        activity: Activity::default(),
        server,
        address,
        destination,
        tls,
        _slot: slot,
    });
    converse(&peer, stream).await;
}

async fn converse(peer: &Arc<Peer>, stream: Box<dyn Stream>) {
    let own = peer.clone();
    let service = service_fn(move |request| {
        // Not inside the future, which is never polled for a stream that was reset at once.
        let record = Record::begin(own.clone(), &request);
        Box::pin(async move { Ok::<_, Infallible>(request::respond(request, record).await) })
    });
    let mut connection = pin!(HTTP.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let (observer, activity, shutdown) = (&peer.server.observer, &peer.activity, peer.server.shutdown.child());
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

/// Resolves when the connection has been silent for too long: true if it is merely idle between requests.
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
        if is_idle && silent >= if has_served { KEEP_ALIVE } else { FIRST_REQUEST } {
            return has_served;
        }
        if activity.blocked.load(Relaxed) > 0 && silent >= STALLED {
            return false;
        }
    }
}

/// Joins the client with a backend that ends the TLS itself. None if there is none for it.
async fn pass_through(
    server: &Server,
    mut client: TcpStream,
    address: IpAddr,
    hello: &[u8],
    rule: &Rule,
) -> Option<()> {
    if rule.settings.closed || !headers::is_allowed(&rule.settings, address) {
        return None;
    }
    let backend = server.routes.load().backend(choose(rule)?.target.as_ref()?)?.clone();
    let mut failed = Vec::new();
    while failed.len() < forward::ATTEMPTS {
        let endpoint = backend.pick(&failed, None)?;
        match timeout(rule.settings.timeouts.connect, server.dialer.connect(endpoint.address)).await {
            Ok(Ok(mut stream)) => {
                stream.write_all(hello).await.ok()?;
                // Either end may break off.
                let _ = tokio::io::copy_bidirectional(&mut client, &mut stream).await;
                return Some(());
            }
            _ => failed.push(endpoint.avoid()),
        }
    }
    None
}
