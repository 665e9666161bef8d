//! Opens connections to endpoints, in a way that lets NetworkPolicies recognize them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use ipnet::IpNet;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

use super::listener::tune;

/// The node proxy applies NetworkPolicies to packets with this mark, although they are the node's own.
const MARK: u32 = 0x1000;
/// Of a request, and of a response.
pub const MOST_HEADER_BYTES: u32 = 64 << 10;

/// A connection with or without TLS. HTTP is compiled once for both.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub struct Dialer {
    pods: Vec<IpNet>,
    /// The addresses from which pods are reached, one in each range, once the node has them.
    pub sources: Mutex<Vec<IpAddr>>,
}

impl Dialer {
    pub fn new(pods: Vec<IpNet>) -> Dialer {
        Dialer { pods, sources: Mutex::default() }
    }

    pub async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        tune(&SockRef::from(&socket))?;
        if let Some(pods) = self.pods.iter().find(|pods| pods.contains(&address.ip())) {
            SockRef::from(&socket).set_mark(MARK)?;
            if let Some(&source) = self.sources.lock().iter().find(|source| pods.contains(*source)) {
                // The port is left to `connect`, which can use it again for each other endpoint.
                nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::IpBindAddressNoPort, &true)?;
                socket.bind(SocketAddr::new(source, 0))?;
            }
        }
        socket.connect(address).await
    }
}

/// Encrypts without checking the backend's certificate, as ingress-nginx does: an Ingress names no CA.
pub async fn encrypt(stream: impl Stream + 'static, peer: IpAddr, http2: bool) -> io::Result<Box<dyn Stream>> {
    static CONNECTORS: LazyLock<[TlsConnector; 2]> = LazyLock::new(|| {
        ["http/1.1", "h2"].map(|protocol| {
            let verifier = Arc::new(AnyCertificate(aws_lc_rs::default_provider().signature_verification_algorithms));
            let builder = ClientConfig::builder().dangerous().with_custom_certificate_verifier(verifier);
            let mut configuration = builder.with_no_client_auth();
            configuration.alpn_protocols = vec![protocol.into()];
            TlsConnector::from(Arc::new(configuration))
        })
    });
    let name = ServerName::from(peer);
    Ok(Box::new(CONNECTORS[usize::from(http2)].connect(name, stream).await?))
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
