//! What the kernel compares and stores: one value, or several side by side.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The bytes of one value or of a concatenation (`ip daddr . tcp dport`). Each part begins at a
/// multiple of four bytes.
///
/// Made from addresses, `u8` (a protocol), `u16` (a port), and tuples of these; other parts by the
/// functions below.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Data(Vec<u8>);

impl Data {
    pub fn and(mut self, other: impl Into<Data>) -> Data {
        self.0.extend(other.into().0);
        self
    }

    /// Any bytes, as they stand in a packet.
    pub fn bytes(bytes: &[u8]) -> Data {
        let mut padded = bytes.to_vec();
        padded.resize(bytes.len().next_multiple_of(4), 0);
        Data(padded)
    }

    /// A mark, a state, or another number that never stands in a packet: in the machine's own
    /// order.
    pub fn number(number: u32) -> Data {
        Data::bytes(&number.to_ne_bytes())
    }

    /// The name of a network interface.
    pub fn interface(name: &str) -> Data {
        let mut bytes = [0; 16];
        // The last byte ends the name; longer ones do not exist.
        let length = name.len().min(15);
        bytes[..length].copy_from_slice(&name.as_bytes()[..length]);
        Data::bytes(&bytes)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// An address that stands at byte `at`.
    pub fn address_at(&self, at: usize, ipv6: bool) -> Option<IpAddr> {
        let rest = self.0.get(at..)?;
        if ipv6 {
            return rest
                .first_chunk::<16>()
                .map(|bytes| Ipv6Addr::from(*bytes).into());
        }
        rest.first_chunk::<4>()
            .map(|bytes| Ipv4Addr::from(*bytes).into())
    }

    /// A port that stands at byte `at`.
    pub fn port_at(&self, at: usize) -> Option<u16> {
        self.0
            .get(at..)?
            .first_chunk::<2>()
            .map(|bytes| u16::from_be_bytes(*bytes))
    }
}

impl From<IpAddr> for Data {
    fn from(address: IpAddr) -> Data {
        match address {
            IpAddr::V4(address) => address.into(),
            IpAddr::V6(address) => address.into(),
        }
    }
}

impl From<Ipv4Addr> for Data {
    fn from(address: Ipv4Addr) -> Data {
        Data::bytes(&address.octets())
    }
}

impl From<Ipv6Addr> for Data {
    fn from(address: Ipv6Addr) -> Data {
        Data::bytes(&address.octets())
    }
}

/// A protocol: `libc::IPPROTO_TCP as u8` and the like.
impl From<u8> for Data {
    fn from(protocol: u8) -> Data {
        Data::bytes(&[protocol])
    }
}

/// A port.
impl From<u16> for Data {
    fn from(port: u16) -> Data {
        Data::bytes(&port.to_be_bytes())
    }
}

/// A hardware address.
impl From<[u8; 6]> for Data {
    fn from(address: [u8; 6]) -> Data {
        Data::bytes(&address)
    }
}

impl<A: Into<Data>, B: Into<Data>> From<(A, B)> for Data {
    fn from((a, b): (A, B)) -> Data {
        a.into().and(b)
    }
}

impl<A: Into<Data>, B: Into<Data>, C: Into<Data>> From<(A, B, C)> for Data {
    fn from((a, b, c): (A, B, C)) -> Data {
        a.into().and(b).and(c)
    }
}

impl<A: Into<Data>, B: Into<Data>, C: Into<Data>, D: Into<Data>> From<(A, B, C, D)> for Data {
    fn from((a, b, c, d): (A, B, C, D)) -> Data {
        a.into().and(b).and(c).and(d)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_begin_at_multiples_of_four() {
        let data = Data::from((Ipv4Addr::new(10, 0, 0, 1), 6u8, 80u16));
        assert_eq!(data.as_bytes(), [10, 0, 0, 1, 6, 0, 0, 0, 0, 80, 0, 0]);
        assert_eq!(data.address_at(0, false), Some(IpAddr::from([10, 0, 0, 1])));
        assert_eq!(data.port_at(8), Some(80));
        assert_eq!(data.port_at(12), None);
        assert_eq!(
            Data::interface("a-name-that-is-too-long").as_bytes().len(),
            16
        );
    }
}
