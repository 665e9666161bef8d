//! What the kernel remembers of connections. Of those without an end of their own (UDP) it goes on
//! sending to an address that is gone, as long as somebody keeps sending.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::socket::{self, Netlink};
use crate::wire::{self, Attributes, FLAG_REQUEST, Header};
use crate::{Error, Family};

const SUBSYSTEM: u16 = 1;
const GET: u16 = SUBSYSTEM << 8 | 1;
const DELETE: u16 = SUBSYSTEM << 8 | 2;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const STATUS: u16 = 3;
const ID: u16 = 12;
const STATUS_MASK: u16 = 26;
/// The conntrack status bit that is set once a reply has been seen.
const ANSWERED: u32 = 2;

/// A connection as its two ends see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// `libc::IPPROTO_UDP as u8` and the like.
    pub protocol: u8,
    pub client: SocketAddr,
    /// What the client talks to.
    pub destination: SocketAddr,
    /// The address that replies come from.
    pub server: SocketAddr,
    /// Whether anybody has responded yet.
    pub answered: bool,
}

/// Which connections to look at. Only those without a response are found quickly among many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    All,
    Unanswered,
}

/// Forgets the connections that are `stale`, and says how many.
pub fn forget(
    family: Family,
    which: Which,
    mut stale: impl FnMut(&Flow) -> bool,
) -> Result<usize, Error> {
    let family = family.number();
    let filter = match which {
        Which::All => Attributes::default(),
        Which::Unanswered => Attributes::default()
            .number(STATUS, 0)
            .number(STATUS_MASK, ANSWERED),
    };
    let found = socket::dump(GET, family, &filter, |message| {
        let attributes = message.attributes();
        // Kernels before 5.15 tell all.
        let status = wire::attribute(attributes, STATUS)
            .map(wire::number)
            .unwrap_or_default() as u32;
        let answered = status & ANSWERED != 0;
        if answered && which == Which::Unanswered {
            return None;
        }
        let original = wire::attribute(attributes, ORIGINAL)?;
        let (protocol, client, destination) = read_tuple(original)?;
        let (_, server, _) = read_tuple(wire::attribute(attributes, REPLY)?)?;
        Some(Flow {
            protocol,
            client,
            destination,
            server,
            answered,
        })
        .filter(&mut stale)?;
        let one = Attributes::default().bytes(ORIGINAL | wire::NESTED, original);
        Some(match wire::attribute(attributes, ID) {
            Some(id) => one.bytes(ID, id),
            None => one,
        })
    })?;
    if found.is_empty() {
        return Ok(0);
    }
    let socket = Netlink::open()?;
    for one in &found {
        match socket::request(&socket, DELETE, family, one) {
            Err(error) if error.raw_os_error() != Some(libc::ENOENT) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(found.len())
}

/// Shows each connection, and changes nothing.
pub fn visit(family: Family, which: Which, mut visitor: impl FnMut(&Flow)) -> Result<(), Error> {
    let keep = |flow: &Flow| {
        visitor(flow);
        false
    };
    forget(family, which, keep).map(drop)
}

/// Finds out where datagrams were sent to before NAT. `SO_ORIGINAL_DST` does that for TCP only.
pub struct Destinations(Netlink);

impl Destinations {
    pub fn open() -> io::Result<Destinations> {
        let socket = Netlink::open()?;
        // The kernel has responded by the time that a request is sent.
        socket.0.set_nonblocking(true)?;
        Ok(Destinations(socket))
    }

    /// Returns the original destination of a datagram that came from `client` and arrived at
    /// `local`, or `None` if the kernel does not track it.
    pub fn original(
        &mut self,
        client: SocketAddr,
        local: SocketAddr,
    ) -> io::Result<Option<SocketAddr>> {
        let addresses = match (local.ip(), client.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => Attributes::default()
                .bytes(1, &from.octets())
                .bytes(2, &to.octets()),
            (IpAddr::V6(from), IpAddr::V6(to)) => Attributes::default()
                .bytes(3, &from.octets())
                .bytes(4, &to.octets()),
            _ => return Ok(None),
        };
        let udp = Attributes::default().bytes(1, &[libc::IPPROTO_UDP as u8]);
        let ports = udp
            .bytes(2, &local.port().to_be_bytes())
            .bytes(3, &client.port().to_be_bytes());
        let reply = Attributes::default().nested(
            REPLY,
            Attributes::default().nested(1, addresses).nested(2, ports),
        );
        let family = if local.is_ipv4() {
            libc::AF_INET
        } else {
            libc::AF_INET6
        } as u8;
        let mut request = Vec::new();
        wire::write(
            &mut request,
            Header {
                kind: GET,
                flags: FLAG_REQUEST,
                sequence: 1,
                family,
                resource: 0,
            },
            &reply,
        );
        self.0.send(&request)?;
        let datagram = self.0.receive()?;
        let message = wire::messages(&datagram)
            .next()
            .ok_or(io::ErrorKind::InvalidData)?;
        match (message.kind == wire::TYPE_ERROR).then(|| message.error()) {
            Some(libc::ENOENT) => Ok(None),
            Some(number) => Err(io::Error::from_raw_os_error(number)),
            None => Ok(wire::attribute(message.attributes(), ORIGINAL)
                .and_then(read_tuple)
                .map(|(_, _, to)| to)),
        }
    }
}

/// The protocol, where from, where to.
fn read_tuple(tuple: &[u8]) -> Option<(u8, SocketAddr, SocketAddr)> {
    let (addresses, protocol) = (wire::attribute(tuple, 1)?, wire::attribute(tuple, 2)?);
    let address = |v4: u16, v6: u16| {
        let v4 = || {
            Some(IpAddr::from(Ipv4Addr::from(
                *wire::attribute(addresses, v4)?.first_chunk::<4>()?,
            )))
        };
        v4().or_else(|| {
            Some(IpAddr::from(Ipv6Addr::from(
                *wire::attribute(addresses, v6)?.first_chunk::<16>()?,
            )))
        })
    };
    let port = |kind| {
        wire::attribute(protocol, kind)
            .map(wire::number)
            .unwrap_or_default() as u16
    };
    let number = wire::attribute(protocol, 1)?.first()?;
    Some((
        *number,
        SocketAddr::new(address(1, 3)?, port(2)),
        SocketAddr::new(address(2, 4)?, port(3)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tuples_are_read_in_both_families() {
        let protocol = || {
            Attributes::default()
                .bytes(1, &[17])
                .bytes(2, &53u16.to_be_bytes())
                .bytes(3, &[0, 80])
        };
        let v4 = Attributes::default()
            .bytes(1, &[10, 0, 0, 1])
            .bytes(2, &[10, 0, 0, 2]);
        let v6 = Attributes::default()
            .bytes(3, &[0; 16])
            .bytes(4, &Ipv6Addr::LOCALHOST.octets());
        for (addresses, from, to) in [
            (v4, "10.0.0.1:53", "10.0.0.2:80"),
            (v6, "[::]:53", "[::1]:80"),
        ] {
            let tuple = Attributes::default()
                .nested(1, addresses)
                .nested(2, protocol());
            let expected = (
                17,
                from.parse().expect("an address"),
                to.parse().expect("an address"),
            );
            assert_eq!(read_tuple(tuple.as_slice()), Some(expected));
        }
        assert_eq!(read_tuple(&[1, 2, 3]), None);
    }
}
