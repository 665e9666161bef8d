//! IP addresses and networks.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::error::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ip(pub(crate) IpAddr);

/// A network: an address, of which so many bits count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    pub(crate) address: Ip,
    pub(crate) length: u8,
}

impl Ip {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let wrong = |why: String| Err(Error::new(why));
        if text.contains('%') {
            return wrong(format!(
                "IP address {text:?} with zone value is not allowed"
            ));
        }
        match text.parse() {
            Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
                wrong(format!("IPv4-mapped IPv6 address {text:?} is not allowed"))
            }
            Ok(address) => Ok(Self(address)),
            Err(_) => wrong(format!(
                "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"
            )),
        }
    }

    pub fn size(self) -> usize {
        if self.0.is_ipv4() { 4 } else { 16 }
    }

    pub(crate) fn bits(self) -> u128 {
        match self.0 {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        }
    }

    pub(crate) fn is_link_local(self) -> bool {
        match self.0 {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        }
    }

    pub(crate) fn is_link_local_multicast(self) -> bool {
        match self.0 {
            IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
            IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
        }
    }

    pub(crate) fn is_global_unicast(self) -> bool {
        let other = self.0.is_unspecified()
            || self.0.is_loopback()
            || self.0.is_multicast()
            || self.is_link_local();
        !other && self.0 != IpAddr::V4(Ipv4Addr::BROADCAST)
    }
}

impl Cidr {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let wrong = |why: &str| {
            let twice = "network address parse error during conversion from string";
            Error::new(format!(
                "{twice}: {twice}: netip.ParsePrefix({text:?}): {why}"
            ))
        };
        let (address, length) = text.split_once('/').ok_or_else(|| wrong("no '/'"))?;
        let address: IpAddr = address.parse().map_err(|_| wrong("unable to parse IP"))?;
        if matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some()) {
            let why = format!("IPv4-mapped IPv6 address {text:?} is not allowed");
            return Err(Error::new(format!(
                "network address parse error during conversion from string: {why}"
            )));
        }
        let plain = !length.is_empty() && length.bytes().all(|byte| byte.is_ascii_digit());
        let most = if address.is_ipv4() { 32 } else { 128 };
        let bits: u8 = length
            .parse()
            .ok()
            .filter(|_| plain)
            .ok_or_else(|| wrong(&format!("bad bits after slash: {length:?}")))?;
        if bits > most || (length.len() > 1 && length.starts_with('0')) {
            return Err(wrong("prefix length out of range"));
        }
        Ok(Self {
            address: Ip(address),
            length: bits,
        })
    }

    pub fn size(self) -> usize {
        usize::from(self.length).div_ceil(8)
    }

    pub(crate) fn mask(self) -> u128 {
        u128::MAX
            .checked_shl(128 - u32::from(self.length))
            .unwrap_or_default()
    }

    pub(crate) fn contains(self, ip: Ip) -> bool {
        self.address.0.is_ipv4() == ip.0.is_ipv4()
            && (self.address.bits() ^ ip.bits()) & self.mask() == 0
    }

    pub(crate) fn masked(self) -> Self {
        let bits = self.address.bits() & self.mask();
        let address = match self.address.0 {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::from_bits((bits >> 96) as u32)),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::from_bits(bits)),
        };
        Self {
            address: Ip(address),
            ..self
        }
    }
}

impl fmt::Display for Ip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.length)
    }
}
