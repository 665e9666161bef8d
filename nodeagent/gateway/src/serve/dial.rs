//! Opens connections to endpoints, in a way that lets NetworkPolicies recognize them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use ipnet::IpNet;
use keelson_mesh::carried;
use keelson_process::identity::verifier;
use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use socket2::{SockRef, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UdpSocket};
use tokio_rustls::TlsConnector;

use super::socket::tune;

/// The node proxy applies NetworkPolicies to packets with this mark, although they are the node's
/// own.
const MARK: u32 = 0x1000;
/// The size limit for the headers of a request or a response.
pub const MAX_HEADER_BYTES: u32 = 64 << 10;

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
        Dialer {
            pods,
            sources: Mutex::default(),
        }
    }

    pub async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = carried::tcp_socket(address)?;
        tune(&SockRef::from(&socket))?;
        self.identify(&SockRef::from(&socket), address)?;
        socket.connect(address).await
    }

    pub fn connect_udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        let socket = carried::socket(address, Type::DGRAM)?;
        self.identify(&socket, address)?;
        socket.connect(&address.into())?;
        UdpSocket::from_std(socket.into())
    }

    fn identify(&self, socket: &Socket, to: SocketAddr) -> io::Result<()> {
        if let Some(pods) = self.pods.iter().find(|pods| pods.contains(&to.ip())) {
            socket.set_mark(MARK | carried::MARK)?;
            if let Some(&source) = self
                .sources
                .lock()
                .iter()
                .find(|source| pods.contains(*source))
            {
                // The port is left to `connect`, which can use it again for each other endpoint.
                nix::sys::socket::setsockopt(
                    socket,
                    nix::sys::socket::sockopt::IpBindAddressNoPort,
                    &true,
                )?;
                socket.bind(&SocketAddr::new(source, 0).into())?;
            }
        }
        Ok(())
    }
}

/// Encrypts without checking the backend's certificate, as ingress-nginx does: an Ingress names no
/// CA.
pub async fn encrypt(
    stream: impl Stream + 'static,
    name: ServerName<'static>,
    http2: bool,
) -> io::Result<Box<dyn Stream>> {
    static CONNECTORS: LazyLock<[TlsConnector; 2]> =
        LazyLock::new(|| connectors(&verifier::any_certificate(), &Resumption::default()));
    Ok(Box::new(
        CONNECTORS[usize::from(http2)].connect(name, stream).await?,
    ))
}

/// For HTTP/1.1, and for HTTP/2.
pub fn connectors(
    verifier: &Arc<dyn ServerCertVerifier>,
    resumption: &Resumption,
) -> [TlsConnector; 2] {
    ["http/1.1", "h2"].map(|protocol| {
        let builder = keelson_tls::client()
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let mut configuration = builder.with_no_client_auth();
        (configuration.alpn_protocols, configuration.resumption) =
            (vec![protocol.into()], resumption.clone());
        TlsConnector::from(Arc::new(configuration))
    })
}
