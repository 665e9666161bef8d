//! The device's addresses, and the routes that lead into it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_mesh::{DEVICE, MAX_MTU, MIN_IPV6_MTU, ROUTING_ID, device_address};
use keelson_netlink::{find_link, tolerate};
use keelson_process::BoxError;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressScope};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteMetricLock,
    RouteProtocol, RouteType,
};
use netlink_packet_route::rule::RuleAction;
use rtnetlink::{Error, Handle, LinkUnspec, RouteMessageBuilder, RuleMessageBuilder};

use crate::filter::MARK;

const PROTOCOL: RouteProtocol = RouteProtocol::Other(ROUTING_ID);
/// The metric of the tunnel's routes. The bridge's route has a lower one, and so have the agent's
/// unencrypted routes until it has removed them.
const METRIC: u32 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A route that keeps packets from the default route while the device or a peer is missing.
    Blackhole,
    Tunnel,
    /// A route into the tunnel only for the packets that the filter has marked.
    Marked,
}

/// Routes by their kind and destination, each with its MTU.
pub type Table = BTreeMap<(Kind, IpNet), u32>;

pub struct Routes {
    handle: Handle,
    device: u32,
    current: Table,
}

impl Routes {
    pub async fn open(handle: Handle) -> Result<Routes, BoxError> {
        let device = find_link(&handle, DEVICE)
            .await?
            .ok_or("the device went away")?
            .header
            .index;
        Ok(Routes {
            handle,
            device,
            current: Table::new(),
        })
    }

    /// Puts back the device's settings and the routing rules, and reads which routes are left.
    /// Network managers remove all of these.
    pub async fn repair(&mut self, pods: &[IpNet], own_subnets: &[IpNet]) -> Result<(), BoxError> {
        // Replies from another node's own address arrive here, although the main table routes that
        // address elsewhere.
        keelson_files::overwrite(format!("/proc/sys/net/ipv4/conf/{DEVICE}/rp_filter"), "2")?;
        if pods.iter().any(|range| range.addr().is_ipv6()) {
            keelson_files::overwrite(
                format!("/proc/sys/net/ipv6/conf/{DEVICE}/disable_ipv6"),
                "0",
            )?;
        }
        self.handle
            .link()
            .set(
                LinkUnspec::new_with_ifindex(self.device)
                    .mtu(MAX_MTU)
                    .up()
                    .build(),
            )
            .execute()
            .await?;
        self.set_addresses(own_subnets.iter().map(device_address).collect())
            .await?;
        for range in pods {
            let id = u32::from(ROUTING_ID);
            let rule = RuleMessageBuilder::<IpAddr>::new()
                .priority(id)
                .fw_mark(MARK)
                .fw_mask(MARK)
                .table_id(id);
            // The rule has the kernel's protocol, because systemd-networkd removes all other
            // foreign rules.
            let mut rule = rule
                .action(RuleAction::ToTable)
                .protocol(RouteProtocol::Kernel)
                .build();
            rule.header.family = if range.addr().is_ipv4() {
                AddressFamily::Inet
            } else {
                AddressFamily::Inet6
            };
            tolerate(
                &[libc::EEXIST],
                self.handle.rule().add(rule).execute().await,
            )?;
        }
        self.current = keelson_netlink::routes(&self.handle)
            .await?
            .iter()
            .filter_map(parse)
            .collect();
        Ok(())
    }

    async fn set_addresses(&self, mut missing: Vec<IpAddr>) -> Result<(), Error> {
        let addresses = self.handle.address();
        let present = keelson_netlink::addresses(&self.handle, self.device).await?;
        for message in present
            .into_iter()
            .filter(|message| message.header.scope == AddressScope::Universe)
        {
            match missing
                .iter()
                .position(|ip| message.attributes.contains(&AddressAttribute::Address(*ip)))
            {
                Some(index) => drop(missing.swap_remove(index)),
                None => addresses.del(message).execute().await?,
            }
        }
        for ip in missing {
            addresses
                .add_ip(self.device, ip, IpNet::from(ip).prefix_len())
                .execute()
                .await?;
        }
        Ok(())
    }

    pub async fn apply(&mut self, mut wanted: Table) -> Result<(), Error> {
        for (&(kind, network), mtu) in &mut wanted {
            // IPv6 cannot go lower, so on a narrower path WireGuard's own packets are fragmented.
            *mtu = if network.addr().is_ipv6() {
                MIN_IPV6_MTU.max(*mtu)
            } else {
                *mtu
            };
            if self.current.get(&(kind, network)) != Some(mtu) {
                let mut route = self.message(kind, network);
                // Before Linux 5.14, only a locked MTU applies to forwarded packets.
                let metrics = vec![
                    RouteMetric::Lock(RouteMetricLock::Mtu),
                    RouteMetric::Mtu(*mtu),
                ];
                route.attributes.push(RouteAttribute::Metrics(metrics));
                self.handle.route().replace(route).execute().await?;
            }
        }
        for &(kind, network) in self
            .current
            .keys()
            .filter(|route| !wanted.contains_key(route))
        {
            tolerate(
                &[libc::ESRCH],
                self.handle
                    .route()
                    .del(self.message(kind, network))
                    .execute()
                    .await,
            )?;
        }
        self.current = wanted;
        Ok(())
    }

    fn message(&self, kind: Kind, network: IpNet) -> RouteMessage {
        let route = RouteMessageBuilder::<IpAddr>::new_static().protocol(PROTOCOL);
        let route = route.destination_prefix(network.addr(), network.prefix_len());
        match kind {
            Kind::Blackhole => route
                .kind(RouteType::BlackHole)
                .priority(METRIC + 1)
                .build(),
            Kind::Tunnel => route.priority(METRIC).output_interface(self.device).build(),
            Kind::Marked => route
                .table_id(ROUTING_ID.into())
                .priority(METRIC)
                .output_interface(self.device)
                .build(),
        }
    }
}

fn parse(route: &RouteMessage) -> Option<((Kind, IpNet), u32)> {
    let kind = match route.header {
        RouteHeader { protocol, .. } if protocol != PROTOCOL => return None,
        RouteHeader {
            kind: RouteType::BlackHole,
            ..
        } => Kind::Blackhole,
        RouteHeader {
            table: ROUTING_ID, ..
        } => Kind::Marked,
        _ => Kind::Tunnel,
    };
    let (mut destination, mut mtu) = (None, None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => {
                destination = Some(IpAddr::from(*ip))
            }
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => {
                destination = Some(IpAddr::from(*ip))
            }
            RouteAttribute::Metrics(all) => {
                mtu = all.iter().find_map(|metric| {
                    if let RouteMetric::Mtu(mtu) = metric {
                        Some(*mtu)
                    } else {
                        None
                    }
                });
            }
            _ => {}
        }
    }
    Some((
        (
            kind,
            IpNet::new(destination?, route.header.destination_prefix_length).ok()?,
        ),
        mtu?,
    ))
}
