//! Hearing of it when somebody changes links, addresses or routes.

use futures::StreamExt as _;
use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressHeaderFlags;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::proto::NetlinkUnsolicitedStream;

use super::kernel::{PROTOCOL, ours};
use super::{Uplink, tunnel};

const GROUPS: [MulticastGroup; 5] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv6Route,
];

pub struct Notices {
    messages: NetlinkUnsolicitedStream<RouteNetlinkMessage>,
}

impl Notices {
    /// From now on.
    pub fn open() -> std::io::Result<Notices> {
        let (connection, _, messages) = rtnetlink::new_multicast_connection(&GROUPS)?;
        keelson_process::supervision::vital::spawn("netlink", connection);
        Ok(Notices { messages })
    }

    /// Returns when the ways to other nodes may no longer be as they were made; false when nothing
    /// more will be heard. It can be given up and called again. The removal of a route to a subnet
    /// that `is_routed` denies is the agent's own doing.
    pub async fn disturbed(
        &mut self,
        uplinks: &[Uplink],
        is_routed: impl Fn(&IpNet) -> bool,
    ) -> bool {
        while let Some(notice) = self.messages.next().await {
            match notice.map(|(message, _)| message.payload) {
                Ok(NetlinkPayload::InnerMessage(change))
                    if !matters(&change, uplinks, &is_routed) => {}
                // Also where some were lost: who knows what they said.
                _ => return true,
            }
        }
        false
    }
}

fn matters(
    change: &RouteNetlinkMessage,
    uplinks: &[Uplink],
    is_routed: impl Fn(&IpNet) -> bool,
) -> bool {
    let is_uplink =
        |index: u32| uplinks.is_empty() || uplinks.iter().any(|uplink| uplink.index == index);
    match change {
        RouteNetlinkMessage::DelRoute(route) => {
            route.header.protocol == PROTOCOL
                && ours(route).is_none_or(|(subnet, _)| is_routed(&subnet))
        }
        // A virtual IP, whose holder renews it all the time.
        RouteNetlinkMessage::NewAddress(address)
            if address
                .header
                .flags
                .contains(AddressHeaderFlags::Deprecated) =>
        {
            false
        }
        RouteNetlinkMessage::NewAddress(address) | RouteNetlinkMessage::DelAddress(address) => {
            is_uplink(address.header.index)
        }
        // With a link that goes down its routes go, and nothing is said of them.
        RouteNetlinkMessage::NewLink(link) => !uplinks.is_empty() && is_uplink(link.header.index),
        RouteNetlinkMessage::DelLink(link) => is_uplink(link.header.index) || is_tunnel(link),
        _ => false,
    }
}

fn is_tunnel(link: &LinkMessage) -> bool {
    link.attributes
        .iter()
        .any(|attribute| matches!(attribute, LinkAttribute::IfName(name) if name == tunnel::NAME))
}

#[cfg(test)]
mod tests {
    use super::super::{Way, kernel};
    use super::*;

    #[test]
    fn a_route_that_the_agent_has_removed_itself_has_no_route_read_again() {
        let subnet = IpNet::new_assert([10, 244, 1, 0].into(), 24);
        let removal = RouteNetlinkMessage::DelRoute(kernel::message(
            subnet,
            Way::Link([192, 0, 2, 2].into()),
            None,
        ));
        assert!(matters(&removal, &[], |routed| *routed == subnet));
        assert!(!matters(&removal, &[], |_| false));
    }
}
