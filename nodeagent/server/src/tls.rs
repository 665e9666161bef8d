//! TLS of the listener. A client that shows a certificate is identified by it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use keelson_process::Shutdown;
use keelson_process::identity::Identity;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::guests::{Guest, Guests};

/// The common name in the certificates of API servers.
const API_SERVER: &str = "keelson:apiserver";
const HANDSHAKE: Duration = Duration::from_secs(10);

/// A connection whose peer is known.
pub struct Connection {
    stream: TlsStream<TcpStream>,
    peer: Option<Identity>,
    /// `None` for an API server, whose streams are bounded by [`super::quota`].
    guest: Option<Guest>,
}

impl Connection {
    /// Returns the caller's identity, if it has presented a certificate.
    pub fn peer(&self) -> Option<&Identity> {
        self.peer.as_ref()
    }

    /// Cancelled when the connection has to make room for another.
    pub fn closing(&self) -> CancellationToken {
        self.guest
            .as_ref()
            .map(|guest| guest.closing.clone())
            .unwrap_or_default()
    }
}

/// Lets API servers through.
pub fn only_api_servers(peer: Option<&Identity>) -> Result<(), Status> {
    match peer {
        Some(identity) if identity.common_name == API_SERVER => Ok(()),
        Some(identity) => Err(Status::permission_denied(format!(
            "{:?} may not use the node agent's gRPC API: only the API server may",
            identity.common_name
        ))),
        None => Err(Status::unauthenticated("no client certificate")),
    }
}

/// Connections as they come out of their handshakes, which run side by side.
pub fn accept(
    listener: TcpListener,
    configuration: ServerConfig,
    shutdown: Shutdown,
) -> impl Stream<Item = io::Result<Connection>> {
    let acceptor = TlsAcceptor::from(Arc::new(configuration));
    let guests = Guests::default();
    let (ready, connections) = mpsc::channel(16);
    keelson_process::spawn(async move {
        keelson_process::supervised!(
            "listener",
            shake_hands(&listener, &acceptor, &guests, &ready, &shutdown)
        )
        .await
    });
    tokio_stream::wrappers::ReceiverStream::new(connections)
}

async fn shake_hands(
    listener: &TcpListener,
    acceptor: &TlsAcceptor,
    guests: &Guests,
    ready: &mpsc::Sender<io::Result<Connection>>,
    shutdown: &Shutdown,
) {
    loop {
        let stream = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.begun() => return,
        };
        let (stream, guest) = match stream {
            Ok((stream, address)) => (stream, guests.admit(address.ip()).await),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let acceptor = acceptor.clone();
        let ready = ready.clone();
        keelson_process::spawn(async move {
            // Small messages are keystrokes: they do not wait for company.
            let _ = stream.set_nodelay(true);
            let handshake = tokio::time::timeout(HANDSHAKE, acceptor.accept(stream));
            let Some(shaken) = guest.closing.run_until_cancelled(handshake).await else {
                return;
            };
            match shaken {
                Ok(Ok(stream)) => {
                    let certificates = stream.get_ref().1.peer_certificates();
                    let peer =
                        certificates.and_then(|chain| Identity::of_certificate(chain.first()?));
                    let guest = only_api_servers(peer.as_ref()).is_err().then_some(guest);
                    // The server is gone: so is the connection.
                    let _ = ready
                        .send(Ok(Connection {
                            stream,
                            peer,
                            guest,
                        }))
                        .await;
                }
                Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
                Err(_) => tracing::debug!("a TLS handshake timed out"),
            }
        });
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
