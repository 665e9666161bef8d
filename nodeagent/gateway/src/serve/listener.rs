//! An open port.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::socket::tune;
use super::{Server, connection};

const BACKLOG: i32 = 4096;

/// The port closes when this is dropped. Connections that it has accepted go on.
pub struct Listener {
    pub address: SocketAddr,
    socket: Arc<TcpListener>,
    accepting: JoinHandle<()>,
}

impl Listener {
    /// Without an address it listens on all, of both families. Connections are served on `runtime`.
    pub fn open(
        server: &Arc<Server>,
        runtime: &Handle,
        address: Option<IpAddr>,
        port: u16,
    ) -> io::Result<Listener> {
        let socket = match address {
            Some(address) => bind(address, port)?,
            None => match bind(Ipv6Addr::UNSPECIFIED.into(), port) {
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    bind(Ipv4Addr::UNSPECIFIED.into(), port)?
                }
                bound => bound?,
            },
        };
        Listener::on(server, runtime, socket, port)
    }

    /// With a socket that listens already.
    pub fn on(
        server: &Arc<Server>,
        runtime: &Handle,
        socket: Socket,
        port: u16,
    ) -> io::Result<Listener> {
        let _entered = runtime.enter();
        let socket = Arc::new(TcpListener::from_std(socket.into())?);
        let (address, shared, own) = (socket.local_addr()?, server.clone(), socket.clone());
        let accepting = async move {
            keelson_process::supervised!("listener", accept(&shared, &own, port)).await
        };
        Ok(Listener {
            address,
            socket,
            accepting: server.tasks.spawn_on(accepting, runtime),
        })
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

pub(super) fn bind(address: IpAddr, port: u16) -> io::Result<Socket> {
    let address = SocketAddr::new(address, port);
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM.nonblocking(),
        None,
    )?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    tune(&socket)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

async fn accept(server: &Arc<Server>, listener: &TcpListener, port: u16) {
    loop {
        let accepted = tokio::select! {
            // Once the shutdown has begun, connections wait in the kernel for the next process.
            biased;
            () = server.shutdown.begun() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(port, %error, "cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let client = client.ip().to_canonical();
        let Some(slot) = server.connections.take(client) else {
            server.observer.closed("too_many_connections");
            continue;
        };
        // An own address is a Service's, which this node has translated to the node's.
        let socket = SockRef::from(&stream);
        let original = if client.is_ipv4() {
            socket.original_dst_v4()
        } else {
            socket.original_dst_v6()
        };
        let destination = original
            .ok()
            .and_then(|address| address.as_socket())
            .or_else(|| stream.local_addr().ok());
        if let Some(destination) = destination {
            let is_translated = destination.port() != port;
            let of_class = is_translated.then(|| {
                server
                    .routes
                    .load()
                    .node_ports
                    .get(&destination.port())
                    .copied()
            });
            let destination = SocketAddr::new(
                of_class
                    .flatten()
                    .unwrap_or(destination.ip().to_canonical()),
                port,
            );
            server.tasks.spawn(connection::serve(
                server.clone(),
                stream,
                client,
                destination,
                slot,
            ));
        }
    }
}
