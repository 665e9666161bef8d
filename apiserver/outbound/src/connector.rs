//! Connections for the HTTP client: to a pod or a host, with TLS where it is asked for.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use keelson_process::identity::Identity;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tower::Service;

use super::destination::Destination;

/// As Go's dialers wait, whose clients are tuned for it.
const TIMEOUT: Duration = Duration::from_secs(30);

pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Opens connections to pods.
#[async_trait::async_trait]
pub trait PodDialer: Send + Sync {
    async fn connect(&self, namespace: &str, name: &str, port: u16) -> io::Result<Box<dyn Io>>;
}

#[derive(Clone)]
pub struct Connector {
    pods: Option<Arc<dyn PodDialer>>,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// The common name that the server's certificate must have.
    peer: Option<Arc<str>>,
}

impl Connector {
    /// Without a dialer for pods, it reaches hosts only.
    pub fn new(
        pods: Option<Arc<dyn PodDialer>>,
        tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
        peer: Option<&str>,
    ) -> Connector {
        Connector {
            pods,
            tls,
            peer: peer.map(Arc::from),
        }
    }

    async fn connect(self, uri: Uri) -> io::Result<TokioIo<Stream>> {
        let plain = self.dial(&uri).await?;
        let stream = match self.tls {
            Some((config, name)) => {
                let stream = TlsConnector::from(config).connect(name, plain).await?;
                if let Some(expected) = self.peer {
                    let certificate = stream
                        .get_ref()
                        .1
                        .peer_certificates()
                        .and_then(<[_]>::first);
                    let identity =
                        certificate.and_then(|certificate| Identity::of_certificate(certificate));
                    if identity.is_none_or(|identity| identity.common_name != *expected) {
                        return Err(io::Error::other(format!(
                            "the server's certificate is not that of {expected}"
                        )));
                    }
                }
                Stream(Box::new(stream))
            }
            None => plain,
        };
        Ok(TokioIo::new(stream))
    }

    /// Returns false for the cluster's own processes and for the hosts of this server's
    /// configuration, which must not depend on the tunnel.
    fn is_for_others(&self) -> bool {
        self.pods.is_some() && self.peer.is_none()
    }

    async fn dial(&self, uri: &Uri) -> io::Result<Stream> {
        let destination = Destination::of_uri(uri)
            .ok_or_else(|| io::Error::other(format!("{uri} leads nowhere")))?;
        match destination {
            Destination::Pod {
                namespace,
                name,
                port,
            } => {
                let pods = self
                    .pods
                    .as_ref()
                    .ok_or_else(|| io::Error::other("this client reaches no pods"))?;
                Ok(Stream(pods.connect(&namespace, &name, port).await?))
            }
            // An endpoint or a node's port may be served in plain text. A name is reached only by
            // TLS.
            Destination::Host { host, port }
                if self.is_for_others() && host.parse::<IpAddr>().is_ok() =>
            {
                let stream = keelson_mesh::carried::connect((host, port)).await?;
                stream.set_nodelay(true)?;
                Ok(Stream(Box::new(stream)))
            }
            Destination::Host { .. } => {
                let authority = uri.authority().map_or("", http::uri::Authority::as_str);
                Ok(Stream(Box::new(
                    keelson_process::dial(authority, TIMEOUT).await?,
                )))
            }
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Stream>>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.clone().connect(uri);
        Box::pin(async move {
            tokio::time::timeout(TIMEOUT, connecting)
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        })
    }
}

pub struct Stream(Box<dyn Io>);

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    keelson_process::write_through!(0);
}
