//! One kept-alive HTTP/1.1 connection over TLS, with the admin's certificate: what a client library
//! has.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use keelson_harness::Result;
use keelson_process::identity::TlsFiles;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

const START: Duration = Duration::from_secs(60);

/// Where the API server is and as whom to speak with it. Cheap to clone.
#[derive(Clone)]
pub struct Server {
    address: String,
    tls: TlsConnector,
    ca: PathBuf,
    /// A line that [`PlainConnection`](crate::plain::PlainConnection) adds to each head, or
    /// nothing.
    pub authorization: String,
}

impl Server {
    /// The cluster whose configuration lies in `directory`, at `port`.
    pub fn new(directory: &Path, port: u16) -> Result<Self> {
        let pki = directory.join("pki");
        Self::with_identity(
            &TlsFiles::new(
                pki.join("ca.crt"),
                pki.join("admin.crt"),
                pki.join("admin.key"),
            ),
            port,
        )
    }

    pub fn with_identity(files: &TlsFiles, port: u16) -> Result<Self> {
        Self::at(files, format!("127.0.0.1:{port}"))
    }

    /// Any server whose certificate is for `localhost`.
    pub fn at(files: &TlsFiles, address: String) -> Result<Self> {
        let tls = TlsConnector::from(Arc::new(files.client_config()?));
        Ok(Self {
            address,
            tls,
            ca: files.ca.clone(),
            authorization: String::new(),
        })
    }

    /// The same server, with a bearer token instead of a certificate.
    pub fn with_token(&self, token: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.ca)?)?;
        let config =
            ClientConfig::builder_with_provider(self.tls.config().crypto_provider().clone());
        let config = config
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let authorization = format!("Authorization: Bearer {token}\r\n");
        Ok(Self {
            tls: TlsConnector::from(Arc::new(config)),
            authorization,
            ..self.clone()
        })
    }

    /// Waits for a server that has just been started.
    pub async fn until_ready(&self) -> Result<()> {
        let deadline = Instant::now() + START;
        loop {
            match async { self.connect().await?.call(Method::GET, "/readyz", "").await }.await {
                Err(_) if Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(100)).await
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    pub async fn tcp_stream(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// A connection as it is, before any request.
    pub async fn stream(&self) -> Result<TlsStream<TcpStream>> {
        Ok(self
            .tls
            .connect(ServerName::try_from("localhost")?, self.tcp_stream().await?)
            .await?)
    }

    /// The same without a runtime; the handshake is still to come.
    pub fn plain_stream(&self) -> Result<(ClientConnection, std::net::TcpStream)> {
        let stream = std::net::TcpStream::connect(&self.address)?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from("localhost")?;
        Ok((
            ClientConnection::new(self.tls.config().clone(), name)?,
            stream,
        ))
    }

    pub async fn connect(&self) -> Result<Connection> {
        let (sender, connection) = handshake(TokioIo::new(self.stream().await?)).await?;
        tokio::spawn(connection);
        Ok(Connection { sender })
    }
}

pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
}

impl Connection {
    /// Sends a request and reads the whole response; a response that is no success is an error.
    pub async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<Bytes> {
        let (code, body) = self.attempt(method, path, "application/json", body).await?;
        if code < 300 {
            Ok(body)
        } else {
            Err(format!("{path}: {code} {}", String::from_utf8_lossy(&body)).into())
        }
    }

    pub async fn attempt(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: impl Into<Bytes>,
    ) -> Result<(u16, Bytes)> {
        let response = self.open(method, path, content_type, body).await?;
        let code = response.status().as_u16();
        Ok((code, response.into_body().collect().await?.to_bytes()))
    }

    /// Sends a request and hands the response's body over as it comes.
    pub async fn open(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: impl Into<Bytes>,
    ) -> Result<http::Response<Incoming>> {
        self.sender.ready().await?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("Host", "localhost")
            .header("Accept", "application/json")
            .header("Content-Type", content_type)
            .body(Full::new(body.into()))?;
        Ok(self.sender.send_request(request).await?)
    }
}
