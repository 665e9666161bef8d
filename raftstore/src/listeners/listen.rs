//! Sockets, TLS and who may come in.
//!
//! Identities are checked once, when a connection is made: whoever is not on the list reaches no
//! service but that for guests. A listener has so many slots; who comes when all are taken is
//! turned away, for the files of the log and of the state need descriptors too. And who says
//! nothing has no slot for long.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_process::Shutdown;
use keelson_process::identity::Identity;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::guests::Guests;
use super::serving::{Handler, serve};
use super::socket::{Greeting, HANDSHAKE_TIMEOUT, ListenAddress, Listener, Socket, bind_file};

/// Handshakes that are under way at once; more connections wait in the kernel's queue.
const HANDSHAKES: usize = 64;
/// The minimum time between two log messages about rejected connections.
const COMPLAINT: Duration = Duration::from_secs(10);

/// The address of one listener, and its TLS if it has any.
pub struct Endpoint {
    pub name: &'static str,
    pub address: ListenAddress,
    /// The TLS settings, which apply only to a TCP address.
    pub tls: Option<EndpointTls>,
    /// Shared by listeners that have one limit of connections.
    pub slots: Arc<Semaphore>,
}

#[derive(Clone)]
pub struct EndpointTls {
    pub config: Arc<rustls::ServerConfig>,
    /// Common names that may come in; empty: every name that the CA has signed.
    pub allowed: Vec<String>,
    /// Takes the connections of some other names.
    pub guests: Option<Arc<Guests>>,
}

/// Binds the listener and serves it until the shutdown. Returns the bound address, if it is one, at
/// once.
pub async fn listen(
    endpoint: Endpoint,
    handler: impl Handler,
    shutdown: Shutdown,
) -> io::Result<Option<SocketAddr>> {
    let Endpoint { name, slots, .. } = endpoint;
    let address = match endpoint.address {
        ListenAddress::Address(address) => address,
        ListenAddress::File(path) => {
            serve_as_it_is(name, bind_file(&path)?, handler, shutdown, slots);
            return Ok(None);
        }
    };
    let listener = TcpListener::bind(address).await?;
    let bound = listener.local_addr()?;
    match endpoint.tls {
        None => serve_as_it_is(name, listener, handler, shutdown, slots),
        Some(tls) => {
            let tls = Arc::new(tls);
            let ending = shutdown.clone();
            keelson_process::spawn(accept(
                name,
                listener,
                shutdown,
                slots,
                move |stream, greeting_slot| {
                    let (tls, handler, ending) = (tls.clone(), handler.clone(), ending.clone());
                    async move {
                        if let Some(stream) = handshake(name, &tls, stream, &ending).await {
                            drop(greeting_slot);
                            serve(stream, handler, ending).await;
                        }
                    }
                },
            ));
        }
    }
    Ok(Some(bound))
}

/// Without TLS.
fn serve_as_it_is(
    name: &'static str,
    listener: impl Listener,
    handler: impl Handler,
    shutdown: Shutdown,
    slots: Arc<Semaphore>,
) {
    let ending = shutdown.clone();
    keelson_process::spawn(accept(
        name,
        listener,
        shutdown,
        slots,
        move |stream, greeting_slot| {
            let (handler, ending) = (handler.clone(), ending.clone());
            async move {
                let greeting = stream.greeting().await;
                drop(greeting_slot);
                match greeting {
                    Some(Greeting::Http2) => serve(stream, handler, ending).await,
                    Some(Greeting::Other) => handler.serve_line(stream, ending).await,
                    None => {}
                }
            }
        },
    ));
}

async fn accept<Source, Welcome>(
    endpoint: &'static str,
    listener: Source,
    shutdown: Shutdown,
    slots: Arc<Semaphore>,
    welcome: impl Fn(Source::Socket, OwnedSemaphorePermit) -> Welcome + Send + Sync + 'static,
) where
    Source: Listener,
    Welcome: Future<Output = ()> + Send + 'static,
{
    keelson_process::supervised!(
        format!("{endpoint}-listener"),
        accept_all(endpoint, &listener, &shutdown, &slots, &welcome)
    )
    .await
}

async fn accept_all<Source, Welcome>(
    endpoint: &'static str,
    listener: &Source,
    shutdown: &Shutdown,
    slots: &Arc<Semaphore>,
    welcome: impl Fn(Source::Socket, OwnedSemaphorePermit) -> Welcome,
) where
    Source: Listener,
    Welcome: Future<Output = ()> + Send + 'static,
{
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
    let mut complained: Option<Instant> = None;
    loop {
        let Ok(greeting_slot) = handshakes.clone().acquire_owned().await else {
            return;
        };
        let stream = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(stream) => stream,
                Err(error) => {
                    // Most likely out of descriptors: some will be free again.
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
            () = shutdown.begun() => return,
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            if complained.is_none_or(|when| when.elapsed() >= COMPLAINT) {
                complained = Some(Instant::now());
                let peer = stream.peer();
                tracing::warn!(
                    endpoint,
                    ?peer,
                    "rejected a connection: there are too many connections (--max-connections)"
                );
            }
            continue;
        };
        if let Err(error) = stream.without_delay() {
            tracing::debug!(%error, "a connection was closed before it was served");
            continue;
        }
        let served = welcome(stream, greeting_slot);
        keelson_process::spawn(async move {
            served.await;
            drop(slot);
        });
    }
}

async fn handshake(
    endpoint: &str,
    EndpointTls {
        config,
        allowed,
        guests,
    }: &EndpointTls,
    stream: TcpStream,
    shutdown: &Shutdown,
) -> Option<TlsStream<TcpStream>> {
    let acceptor = TlsAcceptor::from(config.clone());
    let peer = stream.peer_addr().ok();
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        // The client only checked that the port is open.
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
        Ok(Err(error)) => {
            tracing::info!(%error, ?peer, listener = endpoint, "TLS handshake failed");
            return None;
        }
        Err(_) => {
            tracing::info!(?peer, listener = endpoint, "TLS handshake took too long");
            return None;
        }
    };
    if allowed.is_empty() {
        return Some(stream);
    }
    let certificate = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first);
    let identity = certificate.and_then(|certificate| Identity::of_certificate(certificate));
    match identity {
        Some(identity) if allowed.contains(&identity.common_name) => Some(stream),
        identity => {
            let name = identity.map(|identity| identity.common_name);
            let guest = guests.as_ref().zip(name.as_ref());
            if !guest.is_some_and(|(guests, name)| guests.admit(name, stream, shutdown.clone())) {
                tracing::warn!(
                    ?peer,
                    ?name,
                    listener = endpoint,
                    "rejected a client whose certificate is not allowed"
                );
            }
            None
        }
    }
}
