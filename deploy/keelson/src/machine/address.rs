//! The address by which others know the machine.
//!
//! A VPN that carries everything must not become it: others cannot reach the machine there, and it goes when the VPN goes. Some VPNs
//! leave the default route of the main table alone and outdo it; those that replace it are point-to-point links.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// Loopback if the machine reaches nobody.
pub fn of_this_machine() -> IpAddr {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let behind_routes = default_interfaces(&routes).into_iter().find_map(address_of);
    behind_routes.or_else(by_probing).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// Whether an interface of the machine has the address.
pub fn is_here(address: IpAddr) -> bool {
    addresses().iter().any(|(_, _, known)| *known == address)
}

/// Addresses at which other machines might reach this one, with their interfaces.
pub(super) fn candidates() -> Vec<(String, IpAddr)> {
    // Of containers and virtual machines, which are behind this one.
    const INNER: [&str; 7] = ["cni", "keelson", "docker", "br-", "podman", "virbr", "veth"];
    let is_candidate = |(name, flags, ip): &(String, InterfaceFlags, IpAddr)| {
        let is_of_the_link = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let is_inner =
            flags.contains(InterfaceFlags::IFF_LOOPBACK) || INNER.iter().any(|start| name.starts_with(start));
        flags.contains(InterfaceFlags::IFF_UP) && !is_of_the_link && !is_inner
    };
    addresses().into_iter().filter(is_candidate).map(|(name, _, ip)| (name, ip)).collect()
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

fn address_of(interface: &str) -> Option<IpAddr> {
    let found = addresses().into_iter().find(|(name, flags, ip)| {
        name == interface && ip.is_ipv4() && !flags.contains(InterfaceFlags::IFF_POINTOPOINT)
    });
    found.map(|(_, _, ip)| ip)
}

/// Interfaces of the main table's default routes, the preferred one first.
fn default_interfaces(table: &str) -> Vec<&str> {
    let mut found: Vec<(u32, &str)> = table
        .lines()
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [interface, destination, _, _, _, _, metric, mask, ..] = fields[..] else { return None };
            let is_default = destination == "00000000" && mask == "00000000";
            Some((metric.parse().ok()?, interface)).filter(|_| is_default)
        })
        .collect();
    found.sort_by_key(|(metric, _)| *metric);
    found.into_iter().map(|(_, interface)| interface).collect()
}

/// By which address the machine would reach others now. Nothing is sent.
fn by_probing() -> Option<IpAddr> {
    let probe = || -> std::io::Result<IpAddr> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        // An address of the documentation range: connecting a datagram socket only picks a route.
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        Ok(socket.local_addr()?.ip())
    };
    probe().ok()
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
    }

    #[test]
    fn loopback_is_here() {
        assert!(is_here(IpAddr::V4(Ipv4Addr::LOCALHOST)));
        assert!(!is_here(IpAddr::from([192, 0, 2, 1])));
    }
}
