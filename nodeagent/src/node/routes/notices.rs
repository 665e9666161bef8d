//! Hearing of it when somebody changes links, addresses or routes.

use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressHeaderFlags;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::sys::SocketAddr;

use super::kernel::PROTOCOL;
use super::{Uplink, tunnel};

const GROUPS: [MulticastGroup; 5] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv6Route,
];

pub struct Notices {
    messages: UnboundedReceiver<(NetlinkMessage<RouteNetlinkMessage>, SocketAddr)>,
}

impl Notices {
    /// From now on.
    pub fn open() -> std::io::Result<Notices> {
        let (connection, _, messages) = rtnetlink::new_multicast_connection(&GROUPS)?;
        tokio::spawn(connection);
        Ok(Notices { messages })
    }

    /// Returns when the ways to other nodes may no longer be as they were made; false when nothing more will be heard. It can be
    /// given up and called again.
    pub(crate) async fn disturbed_on(&mut self, uplinks: &[Uplink]) -> bool {
        while let Some((message, _)) = self.messages.next().await {
            match message.payload {
                NetlinkPayload::InnerMessage(change) if !matters(&change, uplinks) => {}
                // Also where some were lost: who knows what they said.
                _ => return true,
            }
        }
        false
    }
}

fn matters(change: &RouteNetlinkMessage, uplinks: &[Uplink]) -> bool {
    let is_uplink = |index: u32| uplinks.is_empty() || uplinks.iter().any(|uplink| uplink.index == index);
    match change {
        RouteNetlinkMessage::DelRoute(route) => route.header.protocol == PROTOCOL,
        // A virtual IP, whose holder renews it all the time.
        RouteNetlinkMessage::NewAddress(address) if address.header.flags.contains(AddressHeaderFlags::Deprecated) => {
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
    link.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::IfName(name) if name == tunnel::NAME))
}
