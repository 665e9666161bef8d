//! The IPv4 networks that the machine uses apart from Keelson.

use futures::TryStreamExt;
use ipnet::Ipv4Net;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol};
use rtnetlink::RouteMessageBuilder;

use crate::error::{Error, Result};
use crate::ranges::Route;

/// Of the routes that node agents make to other nodes' pods.
const OF_AGENTS: RouteProtocol = RouteProtocol::Other(75);

/// From all routing tables: VPNs have their own, and the table `local` has every address of the machine.
pub fn routes() -> Result<Vec<Route>> {
    // On a thread of its own, so that it can be called where nothing is awaited.
    let dump = || -> std::io::Result<Vec<RouteMessage>> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection()?;
            tokio::spawn(connection);
            let all = handle.route().get(RouteMessageBuilder::<std::net::Ipv4Addr>::new().build());
            all.execute().try_collect().await.map_err(std::io::Error::other)
        })
    };
    let messages = std::thread::spawn(dump).join().expect("nothing in there panics");
    Ok(messages
        .map_err(|error| Error::tried("list this machine's routes", error))?
        .iter()
        .filter_map(foreign)
        .collect())
}

fn foreign(message: &RouteMessage) -> Option<Route> {
    let (mut destination, mut link) = (None, "no link".to_owned());
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => destination = Some(*address),
            RouteAttribute::Oif(index) => {
                link = nix::net::if_::if_indextoname(*index).ok()?.to_string_lossy().into_owned()
            }
            _ => {}
        }
    }
    let network = Ipv4Net::new(destination?, message.header.destination_prefix_length).ok()?;
    // Wider ones are default routes in parts, as VPNs make them. The cluster DNS has its address on loopback.
    let is_ours =
        message.header.protocol == OF_AGENTS || link == "lo" || link == "cnio0" || link.starts_with("keelson");
    (network.prefix_len() >= 8 && !is_ours).then_some(Route { network, link })
}
