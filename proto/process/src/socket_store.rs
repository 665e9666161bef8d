//! Keeps a process' listening sockets open while it is restarted, so that connections wait in the
//! kernel instead of being refused.
//!
//! The store is a datagram socket that is connected to itself. The process sends its sockets into
//! it (`SCM_RIGHTS`, unix(7)), where they stay open for as long as anybody has the store. The
//! supervisor holds it, and gives it to each new process as standard input.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use socket2::{Domain, SockAddr, Socket, Type};

/// One message carries at most this many descriptors. It is the kernel's `SCM_MAX_FD`.
const MAX_FDS_PER_MESSAGE: usize = 253;

/// Keeps listening sockets open across a restart of their process, as messages in a socket that is
/// connected to itself.
pub struct SocketStore(Socket);

impl SocketStore {
    pub fn new() -> io::Result<SocketStore> {
        let socket = Socket::new(Domain::UNIX, Type::DGRAM.nonblocking(), None)?;
        // For an empty name the kernel chooses an abstract one.
        socket.bind(&SockAddr::unix("")?)?;
        socket.connect(&socket.local_addr()?)?;
        // No other process can send to a connected socket, so this discards only what arrived
        // before the connect.
        let store = SocketStore(socket);
        store.take();
        Ok(store)
    }

    /// Wraps the descriptor of an existing store. Returns `None` if it is anything else.
    pub fn from_descriptor(descriptor: OwnedFd) -> Option<SocketStore> {
        let socket = Socket::from(descriptor);
        let (own, peer) = (socket.local_addr().ok()?, socket.peer_addr().ok()?);
        (own.as_abstract_namespace()? == peer.as_abstract_namespace()?)
            .then_some(SocketStore(socket))
    }

    /// Returns the store that this process got as its standard input, if it got one.
    pub fn inherited() -> Option<SocketStore> {
        SocketStore::from_descriptor(io::stdin().as_fd().try_clone_to_owned().ok()?)
    }

    /// Removes all sockets from the store and returns them.
    pub fn take(&self) -> Vec<OwnedFd> {
        std::iter::from_fn(|| self.receive().ok())
            .flatten()
            .collect()
    }

    /// Makes these sockets the store's content.
    pub fn replace(&self, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.take();
        sockets
            .chunks(MAX_FDS_PER_MESSAGE)
            .try_for_each(|chunk| self.send(chunk))
    }

    /// Adds the sockets to the store, as one message.
    fn send(&self, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        let descriptors = Vec::from_iter(sockets.iter().map(AsRawFd::as_raw_fd));
        let rights = [ControlMessage::ScmRights(&descriptors)];
        sendmsg::<()>(
            self.0.as_raw_fd(),
            &[IoSlice::new(&[0])],
            &rights,
            MsgFlags::empty(),
            None,
        )?;
        Ok(())
    }

    /// Takes the sockets of one message out of the store. Fails if the store is empty.
    fn receive(&self) -> io::Result<Vec<OwnedFd>> {
        let (mut control, mut byte) = (nix::cmsg_space!([RawFd; MAX_FDS_PER_MESSAGE]), [0]);
        let mut buffers = [IoSliceMut::new(&mut byte)];
        let message = recvmsg::<()>(
            self.0.as_raw_fd(),
            &mut buffers,
            Some(&mut control),
            MsgFlags::MSG_CMSG_CLOEXEC,
        )?;
        let Some(ControlMessageOwned::ScmRights(descriptors)) =
            message.cmsgs().into_iter().flatten().next()
        else {
            return Ok(Vec::new());
        };
        // SAFETY: the kernel has just made these descriptors for this call.
        Ok(descriptors
            .into_iter()
            .map(|descriptor| unsafe { OwnedFd::from_raw_fd(descriptor) })
            .collect())
    }
}

impl AsFd for SocketStore {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_connection_waits_for_whoever_takes_the_socket_next() {
        let (store, listener) = (
            SocketStore::new().expect("a store"),
            TcpListener::bind("127.0.0.1:0").expect("a port"),
        );
        let address = listener.local_addr().expect("an address");
        store
            .replace(&[listener.as_fd(); MAX_FDS_PER_MESSAGE + 1])
            .expect("stored");
        drop(listener);
        let client = TcpStream::connect(address).expect("the port is still open");

        let copy = store.as_fd().try_clone_to_owned().expect("a copy");
        let mut sockets = SocketStore::from_descriptor(copy)
            .expect("it is a store")
            .take();
        assert_eq!(
            (sockets.len(), store.take().len()),
            (MAX_FDS_PER_MESSAGE + 1, 0)
        );
        let (_, peer) = TcpListener::from(sockets.remove(0))
            .accept()
            .expect("the connection has waited");
        assert_eq!(peer, client.local_addr().expect("an address"));
        assert!(SocketStore::from_descriptor(client.into()).is_none());
    }
}
