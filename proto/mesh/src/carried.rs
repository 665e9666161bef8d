//! The sockets on which Keelson carries traffic for a pod or a client, such as a request to an
//! Ingress or a forwarded DNS query.
//!
//! They have [`MARK`] whatever their destination is, and also while the network is not encrypted.
//! The tunnel's filter alone decides what the mark means: to another node's address, such a packet
//! takes the tunnel or is dropped. A test of the repository keeps the components from opening these
//! connections in another way.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, TcpStream, ToSocketAddrs, UdpSocket};

/// The firewall mark of these sockets. The bit lies outside the masks of kube-proxy, Calico, Cilium
/// and Tailscale.
pub const MARK: u32 = 0x40;

/// Returns a non-blocking socket of the destination's family. A caller that sets a mark of its own
/// has to include [`MARK`].
pub fn socket(destination: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(destination), kind.nonblocking(), None)?;
    match socket.set_mark(MARK) {
        // A process that may not set marks was not started by a supervisor, so its machine has no
        // tunnel.
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        _ => Ok(socket),
    }
}

pub fn tcp_socket(destination: SocketAddr) -> io::Result<TcpSocket> {
    Ok(TcpSocket::from_std_stream(
        socket(destination, Type::STREAM)?.into(),
    ))
}

/// Tries each address of the destination in turn, as [`TcpStream::connect`] does.
pub async fn connect(destination: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in tokio::net::lookup_host(destination).await? {
        connected = async { tcp_socket(address)?.connect(address).await }.await;
        if connected.is_ok() {
            break;
        }
    }
    connected
}

pub fn connect_udp(destination: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket(destination, Type::DGRAM)?;
    socket.connect(&destination.into())?;
    UdpSocket::from_std(socket.into())
}
