//! The machine's routes: the networks that it uses apart from Keelson, and the routes that its
//! node's agent has made.

use std::net::IpAddr;

use ipnet::IpNet;
use keelson_terminal::{Error, Result};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol,
};
use rtnetlink::Handle;

use crate::cluster::Route;

/// The protocol number of the routes that node agents add to other nodes' pods.
pub(super) const OF_AGENTS: RouteProtocol = RouteProtocol::Other(75);
pub(super) const OF_WIREGUARD: RouteProtocol = RouteProtocol::Other(keelson_mesh::ROUTING_ID);

/// From all routing tables: VPNs have their own, and the table `local` has every address of the
/// machine.
pub fn routes() -> Result<Vec<Route>> {
    // On a thread of its own, so that it can be called where nothing is awaited.
    let dump = || -> std::io::Result<Vec<RouteMessage>> {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(async {
                let (connection, handle, _) = rtnetlink::new_connection()?;
                keelson_process::spawn(connection);
                keelson_netlink::routes(&handle)
                    .await
                    .map_err(std::io::Error::other)
            })
    };
    let messages = std::thread::spawn(dump)
        .join()
        .expect("nothing in there panics");
    let messages = messages.map_err(|error| Error::tried("list this machine's routes", error))?;
    Ok(messages.iter().filter_map(foreign).collect())
}

/// Removes the routes with this protocol number. Routes to nodes on the same link use the machine's
/// own interface, so deleting links does not remove them.
pub(super) async fn remove(handle: &Handle, protocol: RouteProtocol) -> Result<()> {
    let failed = |error| Error::tried("remove the routes to the pods of other nodes", error);
    let routes = keelson_netlink::routes(handle).await.map_err(failed)?;
    for mut route in routes
        .into_iter()
        .filter(|it| it.header.protocol == protocol)
    {
        // The kernel reports flags, such as that of a link without carrier, which it does not take
        // back.
        route.header.flags = RouteFlags::empty();
        route.attributes.retain(|it| {
            matches!(
                it,
                RouteAttribute::Destination(_) | RouteAttribute::Table(_)
            )
        });
        keelson_netlink::tolerate(
            &[nix::libc::ESRCH],
            handle.route().del(route).execute().await,
        )
        .map_err(failed)?;
    }
    Ok(())
}

fn foreign(message: &RouteMessage) -> Option<Route> {
    let (mut destination, mut link) = (None, "no link".to_owned());
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                destination = Some(IpAddr::V4(*address))
            }
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => {
                destination = Some(IpAddr::V6(*address))
            }
            RouteAttribute::Oif(index) => {
                link = nix::net::if_::if_indextoname(*index)
                    .ok()?
                    .to_string_lossy()
                    .into_owned()
            }
            _ => {}
        }
    }
    let network = IpNet::new(destination?, message.header.destination_prefix_length).ok()?;
    // Wider ones are default routes in parts, as VPNs make them. The cluster DNS has its address on
    // loopback.
    let is_ours = [OF_AGENTS, OF_WIREGUARD].contains(&message.header.protocol)
        || link == "lo"
        || link == "cnio0"
        || link.starts_with("keelson");
    let widest = if network.addr().is_ipv4() { 8 } else { 16 };
    (network.prefix_len() >= widest && !is_ours).then_some(Route { network, link })
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[tokio::test]
    async fn only_the_routes_of_agents_are_removed() -> Result<()> {
        // The runtime of a test has only this thread.
        unshare(CloneFlags::CLONE_NEWNET).expect("a new network namespace (is this root?)");
        let shell = |script: &str| {
            let output = std::process::Command::new("sh")
                .args(["-ec", script])
                .output()
                .expect("a shell");
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        shell(
            "ip link add eth0 up type veth peer name outside
            ip address add 198.18.0.2/24 dev eth0; ip address add 2001:db8::2/64 dev eth0 nodad
            ip route add 10.244.7.0/24 via 198.18.0.7 proto 75; ip route add fd00:7::/64 via 2001:db8::7 proto 75
            ip route add 10.244.8.0/24 via 198.18.0.8",
        );
        let (connection, handle, _) = rtnetlink::new_connection().expect("a socket");
        tokio::spawn(connection);
        remove(&handle, OF_AGENTS).await?;
        let left = shell("ip route; ip -6 route");
        assert!(
            left.contains("10.244.8.0/24") && !left.contains("proto 75"),
            "{left}"
        );
        Ok(())
    }
}
