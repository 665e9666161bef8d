//! Routes and the tunnel's device in the kernel.

use std::net::IpAddr;

use futures::TryStreamExt as _;
use ipnet::IpNet;
use netlink_packet_route::address::AddressAttribute;
use netlink_packet_route::link::LinkAttribute;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteIp6Tunnel, RouteIpTunnel, RouteIpTunnelFlags,
    RouteLwEncapType, RouteLwTunnelEncap, RouteMessage, RouteProtocol, RouteScope,
};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::error::{Error, failed, is_missing};
use super::{Uplink, Way, Ways, tunnel};

/// Marks our routes in the kernel's table, so that those of a dead agent are found again
/// (`proto 75`).
pub const PROTOCOL: RouteProtocol = RouteProtocol::Other(75);

/// Programs routes in the network namespace of the process.
pub struct Kernel {
    handle: Handle,
    /// Ours, as far as is known.
    current: Ways,
    /// The subnets from which the tunnel has its addresses.
    own: Vec<IpNet>,
    /// The index of the tunnel's device, while there is one.
    tunnel: Option<u32>,
}

impl Kernel {
    pub fn start() -> Result<Kernel, Error> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        keelson_process::supervision::vital::spawn("netlink", connection);
        Ok(Kernel {
            handle,
            current: Ways::new(),
            own: Vec::new(),
            tunnel: None,
        })
    }

    /// Reads the routes that are there: those of an earlier agent, or what somebody has left of
    /// ours.
    pub async fn read(&mut self) -> Result<(), Error> {
        self.current = self.routes().await?.iter().filter_map(ours).collect();
        Ok(())
    }

    async fn routes(&self) -> Result<Vec<RouteMessage>, Error> {
        keelson_netlink::routes(&self.handle)
            .await
            .map_err(failed("read the routes".to_owned()))
    }

    /// The interface that has the address; `None` if none has.
    pub async fn uplink(&self, own: IpAddr) -> Result<Option<Uplink>, Error> {
        let addresses = keelson_netlink::dump(|| self.handle.address().dump().execute()).await;
        let mut found = None;
        for message in addresses.map_err(failed("read the addresses".to_owned()))? {
            let is_own = |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::Local(ip) | AddressAttribute::Address(ip) if *ip == own);
            if found.is_none() && message.attributes.iter().any(is_own) {
                found = Some((message.header.index, message.header.prefix_len));
            }
        }
        let Some((index, length)) = found else {
            return Ok(None);
        };
        let length = if length == 128 {
            self.on_link_prefix(index, own).await?
        } else {
            length
        };
        let link = self
            .handle
            .link()
            .dump()
            .match_ifindex(index)
            .execute()
            .try_next()
            .await;
        let link = link.map_err(failed("look up the node's interface".to_owned()))?;
        let mtu =
            link.iter()
                .flat_map(|link| &link.attributes)
                .find_map(|attribute| match attribute {
                    LinkAttribute::Mtu(mtu) => Some(*mtu),
                    _ => None,
                });
        Ok(IpNet::new(own, length)
            .ok()
            .zip(mtu)
            .map(|(network, mtu)| Uplink {
                index,
                network,
                mtu,
            }))
    }

    /// DHCPv6 gives addresses without a prefix. Which are on the link is said by the router, and
    /// shows in the routes.
    async fn on_link_prefix(&self, index: u32, own: IpAddr) -> Result<u8, Error> {
        let mut shortest = 128;
        for route in self.routes().await? {
            let length = route.header.destination_prefix_length;
            let is_around = |attribute: &RouteAttribute| match attribute {
                RouteAttribute::Destination(start) => ip(start).is_some_and(|start| {
                    IpNet::new(start, length).is_ok_and(|it| it.contains(&own))
                }),
                _ => false,
            };
            let has_gateway = route
                .attributes
                .iter()
                .any(|attribute| matches!(attribute, RouteAttribute::Gateway(_)));
            if route.attributes.contains(&RouteAttribute::Oif(index))
                && !has_gateway
                && route.attributes.iter().any(is_around)
            {
                shortest = shortest.min(length);
            }
        }
        Ok(shortest)
    }

    /// Makes the kernel's table show exactly `wanted` among our routes. What fails is tried again
    /// at the next call. `own` has the subnet of this node's pods in each family, and `uplink` the
    /// node's first address.
    pub async fn apply(
        &mut self,
        wanted: &Ways,
        uplink: Option<&Uplink>,
        own: &[IpNet],
    ) -> Result<(), Error> {
        let has_tunnel = wanted.values().any(|way| matches!(way, Way::Tunnel(_)));
        self.tunnel = match uplink {
            Some(uplink) if has_tunnel => Some(tunnel::ensure(&self.handle, uplink, own).await?),
            _ => None,
        };
        if own != self.own {
            // A device that loses its address loses its routes, and the kernel tells nobody.
            self.read().await?;
            self.own = own.to_vec();
        }
        let gone = self
            .current
            .keys()
            .filter(|subnet| !wanted.contains_key(subnet))
            .map(|subnet| (*subnet, None));
        let changed = self
            .change(
                gone.chain(wanted.iter().map(|(subnet, way)| (*subnet, Some(*way))))
                    .collect(),
            )
            .await;
        if !has_tunnel {
            tunnel::remove(&self.handle).await?;
        }
        changed
    }

    /// Sets these routes, and removes those without a way. The tunnel stays as [`Kernel::apply`]
    /// has left it.
    pub(crate) async fn change(&mut self, routes: Vec<(IpNet, Option<Way>)>) -> Result<(), Error> {
        let mut outcome = Ok(());
        for (subnet, way) in routes {
            outcome = outcome.and(self.change_one(subnet, way).await);
        }
        outcome
    }

    pub(crate) fn has_route_to(&self, subnet: &IpNet) -> bool {
        self.current.contains_key(subnet)
    }

    async fn change_one(&mut self, subnet: IpNet, wanted: Option<Way>) -> Result<(), Error> {
        match (self.current.get(&subnet).copied(), wanted) {
            (present, Some(way)) if present != wanted => {
                let set = self
                    .handle
                    .route()
                    .replace(message(subnet, way, self.tunnel))
                    .execute()
                    .await;
                set.map_err(failed(describe("set the route to", subnet, way)))?;
                self.current.insert(subnet, way);
            }
            (Some(way), None) => match self.handle.route().del(destination(subnet)).execute().await
            {
                Err(source) if !is_missing(&source) => {
                    return Err(failed(describe("remove the route to", subnet, way))(source));
                }
                _ => drop(self.current.remove(&subnet)),
            },
            _ => {}
        }
        Ok(())
    }
}

fn describe(action: &str, subnet: IpNet, way: Way) -> String {
    match way {
        Way::Link(ip) => format!("{action} {subnet} via {ip}"),
        Way::Tunnel(ip) => format!("{action} {subnet} through the tunnel to {ip}"),
    }
}

/// What tells one of our routes from the others.
fn destination(subnet: IpNet) -> RouteMessage {
    let route = RouteMessageBuilder::<IpAddr>::new_static()
        .destination_prefix(subnet.network(), subnet.prefix_len());
    route.scope(RouteScope::Nowhere).protocol(PROTOCOL).build()
}

pub(super) fn message(subnet: IpNet, way: Way, device: Option<u32>) -> RouteMessage {
    let mut message = destination(subnet);
    message.header.scope = if matches!(way, Way::Link(_)) {
        RouteScope::Universe
    } else {
        RouteScope::Link
    };
    match way {
        Way::Link(ip) => message
            .attributes
            .push(RouteAttribute::Gateway(RouteAddress::from(ip))),
        Way::Tunnel(ip) => {
            let (kind, encapsulation) = match ip {
                IpAddr::V4(ip) => (
                    RouteLwEncapType::Ip,
                    vec![
                        RouteLwTunnelEncap::Ip(RouteIpTunnel::Id(tunnel::NETWORK_ID)),
                        RouteLwTunnelEncap::Ip(RouteIpTunnel::Destination(ip)),
                    ],
                ),
                IpAddr::V6(ip) => (
                    RouteLwEncapType::Ip6,
                    vec![
                        RouteLwTunnelEncap::Ip6(RouteIp6Tunnel::Id(tunnel::NETWORK_ID)),
                        RouteLwTunnelEncap::Ip6(RouteIp6Tunnel::Destination(ip)),
                        // Over IPv6, UDP without a checksum is dropped.
                        RouteLwTunnelEncap::Ip6(RouteIp6Tunnel::Flags(
                            RouteIpTunnelFlags::Checksum,
                        )),
                    ],
                ),
            };
            message.attributes.push(RouteAttribute::EncapType(kind));
            message
                .attributes
                .push(RouteAttribute::Encap(encapsulation));
            message.attributes.extend(device.map(RouteAttribute::Oif));
        }
    }
    message
}

/// A route of the kernel's table, if it is one of ours.
pub(super) fn ours(route: &RouteMessage) -> Option<(IpNet, Way)> {
    if route.header.protocol != PROTOCOL {
        return None;
    }
    let mut destination = None;
    let mut way = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address),
            RouteAttribute::Gateway(address) => way = ip(address).map(Way::Link),
            RouteAttribute::Encap(parts) => {
                way = parts.iter().find_map(|part| match part {
                    RouteLwTunnelEncap::Ip(RouteIpTunnel::Destination(ip)) => {
                        Some(Way::Tunnel(IpAddr::V4(*ip)))
                    }
                    RouteLwTunnelEncap::Ip6(RouteIp6Tunnel::Destination(ip)) => {
                        Some(Way::Tunnel(IpAddr::V6(*ip)))
                    }
                    _ => None,
                });
            }
            _ => {}
        }
    }
    Some((
        IpNet::new(destination?, route.header.destination_prefix_length).ok()?,
        way?,
    ))
}

fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    }
}
