//! How batches reach the kernel, and what it says.

use std::io;

use crate::socket::Netlink;
use crate::{Batch, Error, wire};

impl Batch {
    /// Makes the changes, whatever else has changed meanwhile.
    pub fn commit(&self) -> Result<(), Error> {
        Connection::open()?.commit(self)
    }
}

/// Makes changes, one batch after another. Who listens to changes knows those of a connection by
/// its [port](Self::port).
pub struct Connection {
    socket: Netlink,
    /// The number of the next message.
    next: u32,
}

impl Connection {
    pub fn open() -> Result<Connection, Error> {
        Ok(Connection {
            socket: Netlink::open()?,
            next: 1,
        })
    }

    /// The kernel's number for this end of the connection.
    pub fn port(&self) -> Result<u32, Error> {
        Ok(self.socket.0.local_addr()?.port_number())
    }

    /// Makes the changes, whatever else has changed meanwhile.
    pub fn commit(&mut self, batch: &Batch) -> Result<(), Error> {
        self.send(batch, 0)
    }

    /// Makes the changes if [`generation`](crate::dump::generation) is still what it was; otherwise
    /// [`Error::Overtaken`].
    pub fn commit_at(&mut self, batch: &Batch, generation: u32) -> Result<(), Error> {
        self.send(batch, generation)
    }

    fn send(&mut self, batch: &Batch, generation: u32) -> Result<(), Error> {
        if batch.is_empty() {
            return Ok(());
        }
        let first = self.next;
        let (buffer, last) = batch.encode(first, generation);
        self.next = last.wrapping_add(2);
        self.socket.send(&buffer)?;
        loop {
            let datagram = self.socket.receive()?;
            for message in
                wire::messages(&datagram).filter(|message| message.kind == wire::TYPE_ERROR)
            {
                let index = message.sequence.wrapping_sub(first);
                if index > last.wrapping_sub(first).wrapping_add(1) {
                    // More of what was refused before.
                    continue;
                }
                match message.error() {
                    0 if message.sequence == last => return Ok(()),
                    0 => {}
                    libc::ERESTART => return Err(Error::Overtaken),
                    number => {
                        return Err(Error::Refused {
                            action: batch.describe(index),
                            source: io::Error::from_raw_os_error(number),
                            explanation: message.explanation(),
                        });
                    }
                }
            }
        }
    }
}
