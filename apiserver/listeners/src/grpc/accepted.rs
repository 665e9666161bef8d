//! A connection of the gRPC port after its handshake.

use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use apiserver_pipeline::Pipeline;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::Connected;

use crate::credentials::{self, Peer};
use crate::messages::heads::PREFACE;

/// For HTTP/2's client preface. The server's pings, which find a silent client, begin only after
/// it.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Accepted {
    stream: TlsStream<TcpStream>,
    peer: Peer,
    /// The bytes of the preface that are still to come, and until when.
    preface: Option<(usize, Pin<Box<Sleep>>)>,
    /// Closes the connection when its certificate is revoked or expires.
    _closer: AbortOnDropHandle<()>,
}

impl Accepted {
    pub async fn new(
        stream: TlsStream<TcpStream>,
        pipeline: Arc<Pipeline>,
    ) -> io::Result<Accepted> {
        let loaded = pipeline
            .authenticator
            .revocations
            .load_once(&pipeline.store)
            .await;
        loaded.map_err(|failure| io::Error::other(failure.to_string()))?;
        let (socket, session) = stream.get_ref();
        let mut addresses = socket.connect_info();
        addresses
            .remote_addr
            .iter_mut()
            .for_each(|address| address.set_ip(address.ip().to_canonical()));
        let peer = Peer {
            addresses,
            certificate: credentials::certificate_of(session),
        };
        let (socket, certificate) = (SockRef::from(socket).try_clone()?, peer.certificate.clone());
        let closer = keelson_process::spawn(async move {
            let Some(certificate) = certificate else {
                return;
            };
            pipeline
                .authenticator
                .revocations
                .until_invalid(&certificate)
                .await;
            // It fails only if the client has closed it already.
            let _ = socket.shutdown(Shutdown::Both);
        });
        let preface = Some((PREFACE, Box::pin(tokio::time::sleep(PREFACE_TIMEOUT))));
        Ok(Accepted {
            stream,
            peer,
            preface,
            _closer: AbortOnDropHandle::new(closer),
        })
    }
}

/// Puts the connection's addresses where tonic's `remote_addr` looks for them.
pub(super) fn with_addresses(
    mut request: http::Request<tonic::body::Body>,
) -> http::Request<tonic::body::Body> {
    if let Some(addresses) = request
        .extensions()
        .get::<Peer>()
        .map(|peer| peer.addresses.clone())
    {
        request.extensions_mut().insert(addresses);
    }
    request
}

impl Connected for Accepted {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Accepted {
            stream, preface, ..
        } = &mut *self;
        let Some((missing, deadline)) = preface else {
            return Pin::new(stream).poll_read(context, buffer);
        };
        if deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(context, buffer))?;
        *missing = missing.saturating_sub(buffer.filled().len() - before);
        preface.take_if(|(missing, _)| *missing == 0);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Accepted {
    keelson_process::write_through!(stream);
}
