//! Netlink sockets, their questions and their responses.

use std::io;

use netlink_sys::{Socket, SocketAddr};
use nix::sys::socket::{setsockopt, sockopt};

use crate::Error;
use crate::wire::{
    self, Attributes, FLAG_ACK, FLAG_DUMP, FLAG_INTERRUPTED, FLAG_REQUEST, Header, Received,
};

/// Room that the kernel counts for its own notes on a message.
const OVERHEAD: usize = 64 * 1024;
const ATTEMPTS: usize = 10;

pub struct Netlink(pub Socket);

impl Netlink {
    pub fn open() -> io::Result<Netlink> {
        let socket = Socket::new(libc::NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        // Errors then come with a text and without the rejected message. A kernel that lacks this
        // works too.
        let _ = socket.set_cap_ack(true);
        let _ = socket.set_ext_ack(true);
        Ok(Netlink(socket))
    }

    /// A batch is one datagram, however large.
    pub fn send(&self, buffer: &[u8]) -> io::Result<()> {
        if buffer.len() > OVERHEAD {
            // A process that may change nftables may also exceed the limit on socket buffers.
            setsockopt(&self.0, sockopt::SndBufForce, &(buffer.len() + OVERHEAD))?;
        }
        self.0.send(buffer, 0).map(|_| ())
    }

    pub fn receive(&self) -> io::Result<Vec<u8>> {
        self.0.recv_from_full().map(|(datagram, _)| datagram)
    }
}

/// One request to which the kernel responds with yes or no.
pub fn request(socket: &Netlink, kind: u16, family: u8, attributes: &Attributes) -> io::Result<()> {
    let mut buffer = Vec::new();
    let header = Header {
        kind,
        flags: FLAG_REQUEST | FLAG_ACK,
        sequence: 1,
        family,
        resource: 0,
    };
    wire::write(&mut buffer, header, attributes);
    socket.send(&buffer)?;
    loop {
        let datagram = socket.receive()?;
        if let Some(response) =
            wire::messages(&datagram).find(|message| message.kind == wire::TYPE_ERROR)
        {
            return match response.error() {
                0 => Ok(()),
                number => Err(io::Error::from_raw_os_error(number)),
            };
        }
    }
}

/// All responses to a question, as `read` understands them; nothing where the thing asked for does
/// not exist. A dump that was not of one moment is asked for again.
pub fn dump<T>(
    kind: u16,
    family: u8,
    attributes: &Attributes,
    mut read: impl FnMut(&Received<'_>) -> Option<T>,
) -> Result<Vec<T>, Error> {
    for _ in 0..ATTEMPTS {
        if let Some(found) = attempt(kind, family, attributes, &mut read)? {
            return Ok(found);
        }
    }
    Err(Error::Restless)
}

fn attempt<T>(
    kind: u16,
    family: u8,
    attributes: &Attributes,
    read: &mut impl FnMut(&Received<'_>) -> Option<T>,
) -> Result<Option<Vec<T>>, Error> {
    let socket = Netlink::open()?;
    let mut buffer = Vec::new();
    let header = Header {
        kind,
        flags: FLAG_REQUEST | FLAG_DUMP,
        sequence: 1,
        family,
        resource: 0,
    };
    wire::write(&mut buffer, header, attributes);
    socket.send(&buffer)?;

    let mut found = Vec::new();
    let mut whole = true;
    loop {
        let datagram = socket.receive()?;
        for message in wire::messages(&datagram) {
            whole &= message.flags & FLAG_INTERRUPTED == 0;
            match message.kind {
                wire::TYPE_DONE => match message.error() {
                    libc::EINTR => return Ok(None),
                    _ => return Ok(whole.then_some(found)),
                },
                wire::TYPE_ERROR => match message.error() {
                    0 => {}
                    libc::ENOENT => return Ok(Some(Vec::new())),
                    libc::EINTR | libc::EAGAIN => return Ok(None),
                    number => return Err(io::Error::from_raw_os_error(number).into()),
                },
                _ => found.extend(read(&message)),
            }
        }
    }
}
