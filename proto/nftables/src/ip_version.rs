//! All that differs between a rule for IPv4 and the same rule for IPv6, so that it is written once.

use std::fmt;
use std::net::IpAddr;

use crate::fields::{Field, ct, ip, ip6};
use crate::{DataType, Family};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum IpVersion {
    V4,
    V6,
}

impl IpVersion {
    pub const BOTH: [IpVersion; 2] = [IpVersion::V4, IpVersion::V6];

    pub fn of(address: IpAddr) -> IpVersion {
        if address.is_ipv4() {
            IpVersion::V4
        } else {
            IpVersion::V6
        }
    }

    pub fn has(self, address: IpAddr) -> bool {
        IpVersion::of(address) == self
    }

    fn choose<T>(self, four: T, six: T) -> T {
        if self == IpVersion::V4 { four } else { six }
    }

    /// `IPv4` or `IPv6`, as Kubernetes spells them too.
    pub fn name(self) -> &'static str {
        self.choose("IPv4", "IPv6")
    }

    /// Returns the family of the tables that see only this IP version.
    pub fn family(self) -> Family {
        self.choose(Family::Ipv4, Family::Ipv6)
    }

    pub fn address_type(self) -> DataType {
        self.choose(DataType::Ipv4Address, DataType::Ipv6Address)
    }

    pub fn source(self) -> Field {
        self.choose(ip::SADDR, ip6::SADDR)
    }

    pub fn destination(self) -> Field {
        self.choose(ip::DADDR, ip6::DADDR)
    }

    /// Returns the field with the connection's source address before any NAT.
    pub fn original_source(self) -> Field {
        self.choose(ct::ORIGINAL_IP_SADDR, ct::ORIGINAL_IP6_SADDR)
    }

    pub fn original_destination(self) -> Field {
        self.choose(ct::ORIGINAL_IP_DADDR, ct::ORIGINAL_IP6_DADDR)
    }

    /// The value of [`meta::PROTOCOL`](crate::fields::meta::PROTOCOL).
    pub fn ether_type(self) -> u16 {
        self.choose(libc::ETH_P_IP, libc::ETH_P_IPV6) as u16
    }

    /// The value of [`meta::NFPROTO`](crate::fields::meta::NFPROTO).
    pub fn nfproto(self) -> u8 {
        self.family().number()
    }

    /// The sysctl by which the tables of this version see what bridges forward. It exists where
    /// br_netfilter is loaded.
    pub fn bridge_sysctl(self) -> &'static str {
        self.choose(
            "/proc/sys/net/bridge/bridge-nf-call-iptables",
            "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
        )
    }

    pub fn sees_bridged_packets(self) -> bool {
        std::fs::read_to_string(self.bridge_sysctl()).is_ok_and(|value| value.trim() == "1")
    }
}

impl fmt::Display for IpVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}
