//! Takes a server's link out of the pods' bridge, and routes to it. On the bridge, a pod with raw
//! sockets could pose as a client or as the server.

use std::net::IpAddr;

use ipnet::IpNet;
use keelson_process::BoxError;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::{Handle, LinkUnspec, RouteMessageBuilder};

/// Moves the link of the server at this address out of the bridge. `gateway` is the node's address
/// in the server's namespace.
pub async fn separate(server: IpAddr, gateway: IpAddr) -> Result<(), BoxError> {
    let (connection, netlink, _) = rtnetlink::new_connection()?;
    tokio::select! {
        outcome = route_to(&netlink, server, gateway) => outcome,
        _ = connection => Err("the netlink socket was closed".into()),
    }
}

async fn route_to(netlink: &Handle, server: IpAddr, gateway: IpAddr) -> Result<(), BoxError> {
    let links = keelson_netlink::links(netlink).await?;
    let link = links
        .iter()
        .find(|link| leads_to(link, server))
        .ok_or("the pod network is not Keelson's own")?;
    let index = link.header.index;
    // The tunnel's filter and `keelson up` know the link by its name, which has room for six
    // digits.
    let name = format!("{}{:x}", keelson_mesh::SERVER_LINKS, index % 0x100_0000);
    // Before Linux 6.2, a link must be down to be renamed.
    netlink
        .link()
        .set(
            LinkUnspec::new_with_ifindex(index)
                .down()
                .nocontroller()
                .build(),
        )
        .execute()
        .await?;
    netlink
        .link()
        .set(
            LinkUnspec::new_with_ifindex(index)
                .name(name.clone())
                .up()
                .build(),
        )
        .execute()
        .await?;
    if server.is_ipv6() {
        for setting in ["accept_dad", "disable_ipv6"] {
            keelson_files::overwrite(format!("/proc/sys/net/ipv6/conf/{name}/{setting}"), "0")?;
        }
    }
    let length = IpNet::from(server).prefix_len();
    netlink
        .address()
        .add_ip(index, gateway, length)
        .execute()
        .await?;
    let route = RouteMessageBuilder::<IpAddr>::new_static()
        .destination_prefix(server, length)
        .output_interface(index);
    Ok(netlink.route().replace(route.build()).execute().await?)
}

/// Returns true if the link leads to this address. The CNI plugin writes a pod's addresses into its
/// link's alias.
fn leads_to(link: &LinkMessage, address: IpAddr) -> bool {
    let names_it = |alias: &str| alias.split(' ').any(|word| word.parse() == Ok(address));
    link.attributes
        .iter()
        .any(|attribute| matches!(attribute, LinkAttribute::IfAlias(alias) if names_it(alias)))
}
