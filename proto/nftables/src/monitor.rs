//! Hears of changes, whoever makes them.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use nix::sys::socket::{setsockopt, sockopt};

use crate::Error;
use crate::socket::Netlink;
use crate::wire::{self, SUBSYSTEM};

/// Group 7 of nfnetlink: all changes of nftables in this network namespace.
const GROUP: u32 = 7;
/// What may wait to be read. Past that the kernel only says that there was more.
const BACKLOG: usize = 8 * 1024 * 1024;

/// Readable when nftables have changed.
pub struct Monitor(Netlink);

impl Monitor {
    pub fn open() -> Result<Monitor, Error> {
        let socket = Netlink::open()?;
        setsockopt(&socket.0, sockopt::RcvBufForce, &BACKLOG).map_err(io::Error::from)?;
        socket.0.add_membership(GROUP)?;
        socket.0.set_nonblocking(true)?;
        Ok(Monitor(socket))
    }

    /// Reads all there is to read without waiting, and says whether anybody but the connection with
    /// the port `ours` may have changed a table of this name, of any family.
    pub fn changed(&self, table: &str, ours: u32) -> Result<bool, Error> {
        let mut changed = false;
        loop {
            let datagram = match self.0.0.recv_from_full() {
                Ok((datagram, _)) => datagram,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(changed),
                // More has changed than there was room for.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    changed = true;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            changed |= wire::messages(&datagram).any(|message| {
                message.kind >> 8 == SUBSYSTEM
                    && message.port != ours
                    // Tables, chains, rules, sets and elements all name their table first.
                    && wire::attribute(message.attributes(), 1).map(wire::text).as_deref() == Some(table)
            });
        }
    }
}

impl AsRawFd for Monitor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.0.as_raw_fd()
    }
}
