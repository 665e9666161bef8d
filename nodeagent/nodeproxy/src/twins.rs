//! Lets a test that is written with IPv4 addresses run in both families: `a.b.c.d` has the twin
//! `fd00:a:b:c::d`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use keelson_nftables::IpVersion;

pub trait Twins: Copy {
    fn ip(self, text: &str) -> IpAddr;

    fn socket(self, text: &str) -> SocketAddr {
        let (address, port) = text.split_once(':').expect("an address and a port");
        SocketAddr::new(self.ip(address), port.parse().expect("a port"))
    }

    /// For prefixes of 8, 16, 24 and 32 bits.
    fn network(self, text: &str) -> IpNet {
        let (address, length) = text.split_once('/').expect("a network");
        let (address, length): (IpAddr, u8) = (self.ip(address), length.parse().expect("a length"));
        let wide = if length == 32 { 128 } else { 16 + 2 * length };
        IpNet::new(address, if address.is_ipv4() { length } else { wide }).expect("a network")
    }
}

impl Twins for IpVersion {
    fn ip(self, text: &str) -> IpAddr {
        let four: std::net::Ipv4Addr = text.parse().expect("an IPv4 address");
        let [a, b, c, d] = four.octets().map(u16::from);
        match self {
            IpVersion::V4 => four.into(),
            IpVersion::V6 if four.is_unspecified() => Ipv6Addr::UNSPECIFIED.into(),
            IpVersion::V6 => Ipv6Addr::new(0xfd00, a, b, c, 0, 0, 0, d).into(),
        }
    }
}

/// The address as the test has written it.
pub fn written(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(six) => [1, 2, 3, 7].map(|index| six.segments()[index] as u8).into(),
        four => four,
    }
}

/// Makes new IPv6 addresses usable at once in the calling thread's network namespace.
pub fn skip_duplicate_address_detection() {
    std::fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0").expect("a kernel with IPv6");
}

/// Makes two tests of each function, which takes the [`IpVersion`].
macro_rules! in_both_families {
    ($($test:ident),* $(,)?) => {
        mod ipv4 { $(#[test] fn $test() { super::$test(keelson_nftables::IpVersion::V4) })* }
        mod ipv6 { $(#[test] fn $test() { super::$test(keelson_nftables::IpVersion::V6) })* }
    };
}
pub(crate) use in_both_families;
