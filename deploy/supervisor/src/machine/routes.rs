//! The networks that the machine uses apart from Keelson.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use ipnet::IpNet;
use keelson_cli::{Error, Result};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol};
use rtnetlink::RouteMessageBuilder;

use crate::cluster::Route;

/// Of the routes that node agents make to other nodes' pods.
const OF_AGENTS: RouteProtocol = RouteProtocol::Other(75);

/// From all routing tables: VPNs have their own, and the table `local` has every address of the machine.
pub fn routes() -> Result<Vec<Route>> {
    // On a thread of its own, so that it can be called where nothing is awaited.
    let dump = || -> std::io::Result<Vec<RouteMessage>> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection()?;
            tokio::spawn(connection);
            let mut all = Vec::new();
            for family in
                [RouteMessageBuilder::<Ipv4Addr>::new().build(), RouteMessageBuilder::<Ipv6Addr>::new().build()]
            {
                let listed = handle.route().get(family).execute().try_collect::<Vec<_>>().await;
                all.extend(listed.map_err(std::io::Error::other)?);
            }
            Ok(all)
        })
    };
    let messages = std::thread::spawn(dump).join().expect("nothing in there panics");
    let messages = messages.map_err(|error| Error::tried("list this machine's routes", error))?;
    Ok(messages.iter().filter_map(foreign).collect())
}

fn foreign(message: &RouteMessage) -> Option<Route> {
    let (mut destination, mut link) = (None, "no link".to_owned());
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => destination = Some(IpAddr::V4(*address)),
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => destination = Some(IpAddr::V6(*address)),
            RouteAttribute::Oif(index) => {
                link = nix::net::if_::if_indextoname(*index).ok()?.to_string_lossy().into_owned()
            }
            _ => {}
        }
    }
    let network = IpNet::new(destination?, message.header.destination_prefix_length).ok()?;
    // Wider ones are default routes in parts, as VPNs make them. The cluster DNS has its address on loopback.
    let is_ours =
        message.header.protocol == OF_AGENTS || link == "lo" || link == "cnio0" || link.starts_with("keelson");
    let widest = if network.addr().is_ipv4() { 8 } else { 16 };
    (network.prefix_len() >= widest && !is_ours).then_some(Route { network, link })
}
