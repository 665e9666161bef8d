//! The name and the addresses of this node.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// The host's name, lower case, as the kubelet takes it.
pub fn hostname() -> io::Result<String> {
    let name = nix::unistd::gethostname()?;
    Ok(name.to_string_lossy().trim().to_lowercase())
}

/// The address that the kernel would send from to the world, by IPv4 or else by IPv6; loopback on a
/// host without a route. Nothing is sent.
pub fn default_ip() -> IpAddr {
    let source = |any: IpAddr, far: IpAddr| -> io::Result<IpAddr> {
        let socket = UdpSocket::bind((any, 0))?;
        // Connecting a datagram socket only looks the route up (the addresses are for
        // documentation, RFC 5737 and 3849).
        socket.connect((far, 9))?;
        Ok(socket.local_addr()?.ip())
    };
    let six = || {
        source(
            Ipv6Addr::UNSPECIFIED.into(),
            Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
        )
        .ok()
    };
    let is_routable = |ip: &IpAddr| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let four = source(
        Ipv4Addr::UNSPECIFIED.into(),
        Ipv4Addr::new(192, 0, 2, 1).into(),
    )
    .ok();
    four.or_else(six)
        .filter(is_routable)
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}
