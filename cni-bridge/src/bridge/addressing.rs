//! Addresses and routes of the container, and the gateways on the bridge.

use std::net::IpAddr;

use ipnet::IpNet;

use super::netlink_error;
use crate::netlink::{Link, Netlink};
use crate::protocol::{BridgeConfig, CniResult, Error, Route};
use crate::{nft, sysctl};

/// Fills in the gateways of `result`. If the bridge is a gateway, an address without one gets its
/// subnet's first host address. With `isDefaultGateway`, a default route is added for each IP
/// family that has none.
pub fn complete_gateways(result: &mut CniResult, config: &BridgeConfig) {
    let is_gateway = config.is_gateway || config.is_default_gateway;
    let mut defaults: Vec<Route> = Vec::new();
    for ip in &mut result.ips {
        if is_gateway && ip.gateway.is_none() {
            // For IPv6, `hosts` begins with the subnet's own address, which is skipped.
            ip.gateway = ip
                .address
                .trunc()
                .hosts()
                .nth(usize::from(ip.address.addr().is_ipv6()));
        }
        let everything: IpNet = if ip.address.addr().is_ipv4() {
            "0.0.0.0/0"
        } else {
            "::/0"
        }
        .parse()
        .expect("a network");
        let known = result
            .routes
            .iter()
            .chain(&defaults)
            .any(|route| route.dst == everything);
        if config.is_default_gateway && !known {
            defaults.push(Route {
                dst: everything,
                gw: ip.gateway,
                mtu: None,
                advmss: None,
                priority: None,
            });
        }
    }
    result.routes.append(&mut defaults);
}

pub fn has_ipv6(result: &CniResult) -> bool {
    result.ips.iter().any(|ip| ip.address.addr().is_ipv6())
}

/// Enables IPv6 and disables duplicate address detection on a link in the thread's network
/// namespace, preferably before the link comes up. A host may disable IPv6 on new links. And until
/// the detection has passed the link-local address, which takes a second or two, the link cannot
/// resolve neighbours for forwarded packets.
pub fn prepare_ipv6(link: &str) -> Result<(), Error> {
    ["accept_dad", "disable_ipv6"]
        .iter()
        .try_for_each(|name| sysctl::set(&format!("net/ipv6/conf/{link}/{name}"), "0"))
}

/// Sets the sysctls of the container's interface. Must run in the container's network namespace.
pub fn prepare_container(
    result: &CniResult,
    interface: &str,
    has_gateway: bool,
) -> Result<(), Error> {
    // A gratuitous ARP updates the neighbours that have cached another MAC for this address.
    let _ = sysctl::set(&format!("net/ipv4/conf/{interface}/arp_notify"), "1");
    if !has_ipv6(result) {
        return Ok(());
    }
    let _ = sysctl::set(&format!("net/ipv6/conf/{interface}/ndisc_notify"), "1");
    if has_gateway {
        // Only other pods could advertise routes on such a bridge.
        sysctl::set(&format!("net/ipv6/conf/{interface}/accept_ra"), "0")?;
    }
    prepare_ipv6(interface)
}

/// Adds the addresses of `result` to the link, brings the link up, and adds the routes.
pub fn configure(netlink: &mut Netlink, link: &Link, result: &CniResult) -> Result<(), Error> {
    for ip in &result.ips {
        netlink
            .add_address(link.index, ip.address)
            .map_err(netlink_error(&format!(
                "failed to add IP addr {} to {:?}",
                ip.address, link.name
            )))?;
    }
    netlink
        .set_up(link.index)
        .map_err(netlink_error(&format!("failed to set {:?} up", link.name)))?;
    for route in &result.routes {
        let gateway = route.gw.or_else(|| gateway_for(result, &route.dst));
        netlink
            .add_route(link.index, route, gateway)
            .map_err(netlink_error(&format!(
                "failed to add route '{} via {gateway:?}'",
                route.dst
            )))?;
    }
    Ok(())
}

/// Returns the gateway of the first address in `result` that has the IP family of `destination`.
pub fn gateway_for(result: &CniResult, destination: &IpNet) -> Option<IpAddr> {
    let same_family = |ip: &&crate::protocol::IpConfig| {
        ip.address.addr().is_ipv4() == destination.addr().is_ipv4()
    };
    result
        .ips
        .iter()
        .find(same_family)
        .and_then(|ip| ip.gateway)
}

/// Adds each gateway address to the bridge and enables IP forwarding on the host. A conflicting
/// address on the bridge is removed if `force` is set, and is an error otherwise.
pub fn ensure_gateways(
    netlink: &mut Netlink,
    bridge: &Link,
    result: &CniResult,
    force: bool,
) -> Result<(), Error> {
    let present = netlink
        .addresses(bridge.index)
        .map_err(netlink_error("reading the bridge's addresses"))?;
    for ip in &result.ips {
        let Some(gateway) = ip.gateway else { continue };
        let wanted = IpNet::new(gateway, ip.address.prefix_len())
            .map_err(|error| Error::config(error.to_string()))?;
        for other in present
            .iter()
            .filter(|other| conflicts_with(other, &wanted))
        {
            if !force {
                return Err(Error::failed(format!(
                    "failed to set bridge addr: {:?} already has an IP address different from {wanted}",
                    bridge.name
                )));
            }
            netlink
                .delete_address(bridge.index, *other)
                .map_err(netlink_error("removing the bridge's old address"))?;
            nft::forget(*other)?;
        }
        if !present.contains(&wanted) {
            netlink
                .add_address(bridge.index, wanted)
                .map_err(netlink_error("could not add IP address to the bridge"))?;
        }
        match gateway {
            IpAddr::V4(_) => sysctl::set("net/ipv4/ip_forward", "1")?,
            IpAddr::V6(_) => keelson_nftables::forwarding::enable_ipv6()
                .map_err(|error| Error::io(format!("switching IPv6 forwarding on: {error}")))?,
        }
    }
    Ok(())
}

/// Returns true if the bridge cannot have both addresses. It may have one IPv4 address, and several
/// IPv6 addresses whose subnets do not overlap.
fn conflicts_with(present: &IpNet, wanted: &IpNet) -> bool {
    match (present, wanted) {
        _ if present == wanted => false,
        (IpNet::V4(_), IpNet::V4(_)) => true,
        (IpNet::V6(_), IpNet::V6(_)) => present.contains(wanted) || wanted.contains(present),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::IpConfig;

    fn network(text: &str) -> IpNet {
        text.parse().expect("network")
    }

    #[test]
    fn gateways_and_default_routes_are_completed() {
        let mut result = CniResult {
            ips: vec![IpConfig {
                address: network("10.0.0.7/24"),
                gateway: None,
                interface: None,
            }],
            ..CniResult::default()
        };
        let config = BridgeConfig {
            is_default_gateway: true,
            ..BridgeConfig::default()
        };
        complete_gateways(&mut result, &config);
        assert_eq!(
            result.ips[0].gateway,
            Some("10.0.0.1".parse().expect("address"))
        );
        assert_eq!(result.routes.len(), 1);
        // A route of the configuration's own is not doubled.
        complete_gateways(&mut result, &config);
        assert_eq!(result.routes.len(), 1);
        result.ips.push(IpConfig {
            address: network("fd00::7/64"),
            gateway: None,
            interface: None,
        });
        complete_gateways(&mut result, &config);
        assert_eq!(
            result.routes[1].gw,
            Some("fd00::1".parse().expect("address"))
        );
    }

    #[test]
    fn an_address_stands_in_the_way_of_another_of_its_family() {
        let table = [
            ("10.0.0.1/24", "10.0.0.1/24", false),
            ("10.0.0.1/24", "10.9.0.1/24", true),
            ("10.0.0.1/16", "10.0.0.1/24", true),
            ("fe80::1/64", "10.0.0.1/24", false),
            ("fe80::1/64", "fd00::1/64", false),
            ("fd00::2/64", "fd00::1/64", true),
        ];
        for (present, wanted, response) in table {
            assert_eq!(
                conflicts_with(&network(present), &network(wanted)),
                response,
                "{present} {wanted}"
            );
        }
    }
}
