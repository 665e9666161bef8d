//! Ports stay open while the gateway, or its actor, is restarted: a copy of each socket is in the
//! supervisor's store, and the next life takes it from there. Connections wait in the kernel
//! meanwhile.

use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use keelson_process::SocketStore;
use socket2::Socket;
use tokio::time::Instant;

use crate::serve::listener::Listener;

/// If there are no routes by then, it is better to refuse connections.
pub const MAX_WAIT: Duration = Duration::from_secs(10);

pub struct Sockets {
    /// None without a supervisor.
    store: Option<SocketStore>,
    inherited: Vec<Socket>,
    expires: Instant,
}

impl Sockets {
    pub fn inherit(store: Option<SocketStore>) -> Sockets {
        let inherited = store
            .iter()
            .flat_map(SocketStore::take)
            .map(Socket::from)
            .collect();
        Sockets {
            store,
            inherited,
            expires: Instant::now() + MAX_WAIT,
        }
    }

    pub fn close_expired(&mut self) {
        if self.expires <= Instant::now() {
            self.inherited.clear();
        }
    }

    /// The inherited socket of a port. One with another address is closed, so that the port is
    /// free.
    pub fn take(&mut self, address: Option<IpAddr>, port: u16) -> Option<Socket> {
        let bound = |socket: &Socket| socket.local_addr().ok()?.as_socket();
        let index = self
            .inherited
            .iter()
            .position(|socket| bound(socket).is_some_and(|it| it.port() == port))?;
        let socket = self.inherited.swap_remove(index);
        let own = bound(&socket)?.ip();
        address
            .map_or(own.is_unspecified(), |address| address == own)
            .then_some(socket)
    }

    /// From now on, only these stay open.
    pub fn keep<'a>(&mut self, listeners: impl IntoIterator<Item = &'a Listener>) {
        self.inherited.clear();
        let sockets: Vec<BorrowedFd<'_>> = listeners.into_iter().map(AsFd::as_fd).collect();
        if let Some(Err(error)) = self.store.as_ref().map(|store| store.replace(&sockets)) {
            tracing::warn!(%error, "the ports will be closed while the gateway restarts");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_socket_is_inherited_for_its_own_address_and_not_for_long() {
        let inherit = || {
            let (store, socket) = (
                SocketStore::new().expect("a store"),
                TcpListener::bind("127.0.0.1:0").expect("a port"),
            );
            store.replace(&[socket.as_fd()]).expect("stored");
            (
                Sockets::inherit(Some(store)),
                socket.local_addr().expect("an address").port(),
            )
        };
        let loopback = Some(Ipv4Addr::LOCALHOST.into());
        for (address, later, is_taken) in
            [(loopback, 0, true), (None, 0, false), (loopback, 1, false)]
        {
            let (mut sockets, port) = inherit();
            tokio::time::advance(MAX_WAIT * later).await;
            sockets.close_expired();
            assert_eq!(sockets.take(address, port).is_some(), is_taken);
            assert!(sockets.inherited.is_empty());
        }
    }
}
