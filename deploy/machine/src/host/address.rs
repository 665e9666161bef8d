//! The address by which others know the machine.
//!
//! A VPN that carries everything must not become it: others cannot reach the machine there, and it
//! goes when the VPN goes. Some VPNs leave the default route of the main table alone and outdo it;
//! those that replace it are point-to-point links.
//!
//! Nor must an IPv6 address that is about to go: a temporary one (RFC 8981), or a deprecated one
//! such as a virtual IP.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use keelson_formats::family::Family;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use crate::cluster::OfFamily;

/// Loopback if the machine reaches nobody.
pub fn of_this_machine(family: Family) -> IpAddr {
    let file = if family == Family::V4 {
        "/proc/net/route"
    } else {
        "/proc/net/ipv6_route"
    };
    let routes = std::fs::read_to_string(file).unwrap_or_default();
    let behind_routes = default_interfaces(&routes)
        .into_iter()
        .find_map(|interface| address_of(interface, family));
    // Addresses for documentation.
    let anywhere: IpAddr = match family {
        Family::V4 => Ipv4Addr::new(192, 0, 2, 1).into(),
        Family::V6 => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    behind_routes
        .or_else(|| source_towards(anywhere))
        .unwrap_or(family.loopback())
}

/// An address of the family on the interface that has `other`.
pub fn beside(other: IpAddr, family: Family) -> Option<IpAddr> {
    let (interface, ..) = addresses().into_iter().find(|(_, _, ip)| *ip == other)?;
    let found = outer_addresses()
        .into_iter()
        .find(|(name, ip)| *name == interface && ip.family() == family);
    found.map(|(_, ip)| ip)
}

/// Whether an interface of the machine has the address.
pub fn is_here(address: IpAddr) -> bool {
    addresses().iter().any(|(_, _, known)| *known == address)
}

/// Addresses at which other machines might reach this one, with their interfaces.
pub fn outer_addresses() -> Vec<(String, IpAddr)> {
    // The interface name prefixes of containers and virtual machines, which are behind this
    // machine.
    const INNER: [&str; 7] = ["cni", "keelson", "docker", "br-", "podman", "virbr", "veth"];
    let is_candidate = |(name, flags, ip): &(String, InterfaceFlags, IpAddr)| {
        let is_of_the_link = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_inner = flags.contains(InterfaceFlags::IFF_LOOPBACK)
            || INNER.iter().any(|start| name.starts_with(start));
        flags.contains(InterfaceFlags::IFF_UP) && !is_of_the_link && !is_inner
    };
    lasting_addresses()
        .into_iter()
        .filter(is_candidate)
        .map(|(name, _, ip)| (name, ip))
        .collect()
}

fn lasting_addresses() -> Vec<(String, InterfaceFlags, IpAddr)> {
    let passing = passing(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    addresses()
        .into_iter()
        .filter(|(_, _, ip)| !passing.contains(ip))
        .collect()
}

/// The IPv6 addresses of the kernel's table that are temporary, duplicates, deprecated, tentative
/// or link-local.
fn passing(table: &str) -> Vec<IpAddr> {
    const FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let of_line = |line: &str| {
        let [address, _, _, _, flags, _] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let address = Ipv6Addr::from_bits(u128::from_str_radix(address, 16).ok()?);
        (u32::from_str_radix(flags, 16).ok()? & FLAGS != 0 || address.is_unicast_link_local())
            .then_some(address.into())
    };
    table.lines().filter_map(of_line).collect()
}

fn addresses() -> Vec<(String, InterfaceFlags, IpAddr)> {
    let all = getifaddrs().into_iter().flatten();
    all.filter_map(|entry| {
        let address = entry.address?;
        let ip = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(four), _) => IpAddr::V4(four.ip()),
            (_, Some(six)) => IpAddr::V6(six.ip()),
            _ => return None,
        };
        Some((entry.interface_name, entry.flags, ip))
    })
    .collect()
}

fn address_of(interface: &str, family: Family) -> Option<IpAddr> {
    let found = lasting_addresses().into_iter().find(|(name, flags, ip)| {
        name == interface
            && ip.family() == family
            && !flags.contains(InterfaceFlags::IFF_POINTOPOINT)
    });
    found.map(|(_, _, ip)| ip)
}

/// Interfaces of the default routes in the kernel's table of either family, the preferred one
/// first.
fn default_interfaces(table: &str) -> Vec<&str> {
    let mut found: Vec<(u32, &str)> = table
        .lines()
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            match fields[..] {
                [interface, "00000000", _, _, _, _, metric, "00000000", ..] => {
                    Some((metric.parse().ok()?, interface))
                }
                // Routes that reject are on loopback.
                [_, "00", _, _, _, metric, _, _, _, interface] if interface != "lo" => {
                    Some((u32::from_str_radix(metric, 16).ok()?, interface))
                }
                _ => None,
            }
        })
        .collect();
    found.sort_by_key(|(metric, _)| *metric);
    found.into_iter().map(|(_, interface)| interface).collect()
}

/// Returns the non-temporary source address from which this machine would reach `other` now. No
/// packet is sent.
pub fn source_towards(other: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((other.family().unspecified(), 0)).ok()?;
    // Connecting a datagram socket only picks a route.
    socket.connect((other, 9)).ok()?;
    let source = socket.local_addr().ok()?.ip();
    let IpAddr::V6(picked) = source else {
        return Some(source);
    };
    // The kernel prefers temporary addresses. Each has a lasting one with the same prefix.
    let shared_bits = |ip: &IpAddr| match ip {
        IpAddr::V6(ip) => (ip.to_bits() ^ picked.to_bits()).leading_zeros(),
        IpAddr::V4(_) => 0,
    };
    lasting_addresses()
        .into_iter()
        .map(|(_, _, ip)| ip)
        .max_by_key(shared_bits)
        .filter(|ip| shared_bits(ip) >= 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_routes_count_and_the_lowest_metric_first() {
        let table = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
            wlan0 00000000 0101A8C0 0003 0 0 600 00000000 0 0 0\n\
            tun0 00000000 0100080A 0003 0 0 0 00000080 0 0 0\n\
            eth0 00000000 0101A8C0 0003 0 0 100 00000000 0 0 0\n\
            eth0 0001A8C0 00000000 0001 0 0 100 00FFFFFF 0 0 0\n";
        assert_eq!(default_interfaces(table), ["eth0", "wlan0"]);
        let zero = "0".repeat(32);
        let route = |length, metric, link| {
            format!("{zero} {length} {zero} 00 {zero} {metric} 1 0 3 {link}\n")
        };
        let table = [
            ("00", "400", "wlan0"),
            ("40", "1", "eth1"),
            ("00", "ffffffff", "lo"),
            ("00", "6a", "eth0"),
        ];
        let table = table
            .map(|(length, metric, link)| route(length, metric, link))
            .concat();
        assert_eq!(default_interfaces(&table), ["eth0", "wlan0"]);
    }

    #[test]
    fn temporary_deprecated_and_link_local_addresses_do_not_last() {
        let table = "20010db8000000000000000000000001 02 40 00 00 eth0\n\
            20010db8000000000000000000000002 02 40 00 01 eth0\n\
            20010db8000000000000000000000003 02 80 00 22 eth0\n\
            fe800000000000000000000000000004 02 40 20 80 eth0\n";
        assert_eq!(
            format!("{:?}", passing(table)),
            "[2001:db8::2, 2001:db8::3, fe80::4]"
        );
    }

    #[test]
    fn loopback_is_here() {
        assert!(is_here(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(!is_here(IpAddr::from([192, 0, 2, 1])));
    }
}
