//! The device through which pods of far nodes are reached.

use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::address::AddressAttribute;
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan};

use super::Uplink;
use super::error::{Error, failed};

pub const NAME: &str = keelson_mesh::VXLAN_DEVICE;
/// The IANA port for VXLAN-GPE. Other network plugins use other forms of VXLAN, on other ports.
const PORT: u16 = 4790;
/// Both ends have to say the same.
pub const NETWORK_ID: u64 = 75;

/// Makes it as it should be, and gives its index. Traffic of the node's own goes out under an
/// address in each of its `subnets`, to which replies find their way through the tunnel.
pub async fn ensure(links: &Handle, uplink: &Uplink, subnets: &[IpNet]) -> Result<u32, Error> {
    let mtu = uplink.tunnel_mtu();
    let mut found = find(links).await?;
    if found.is_none() {
        let device = LinkVxlan::new(NAME, 0)
            .learning(false)
            .collect_metadata(true)
            .port(PORT)
            .gpe()
            .mtu(mtu)
            .build();
        links
            .link()
            .add(device)
            .execute()
            .await
            .map_err(failed(format!("make the link {NAME}")))?;
        found = find(links).await?;
    }
    let device = found.ok_or(Error::Vanished(NAME))?;
    let index = device.header.index;
    let is_up = device.header.flags.contains(LinkFlags::Up);
    if !is_up || !device.attributes.contains(&LinkAttribute::Mtu(mtu)) {
        let changed = LinkUnspec::new_with_ifindex(index).mtu(mtu).up().build();
        links
            .link()
            .set(changed)
            .execute()
            .await
            .map_err(failed(format!("set the link {NAME} up")))?;
    }
    set_addresses(links, index, subnets).await?;
    Ok(index)
}

/// Its routes go with it. One that is not there is no error.
pub async fn remove(links: &Handle) -> Result<(), Error> {
    keelson_netlink::remove_link(links, NAME)
        .await
        .map_err(failed(format!("remove the link {NAME}")))
}

async fn find(links: &Handle) -> Result<Option<LinkMessage>, Error> {
    keelson_netlink::find_link(links, NAME)
        .await
        .map_err(failed(format!("look up the link {NAME}")))
}

async fn set_addresses(links: &Handle, index: u32, subnets: &[IpNet]) -> Result<(), Error> {
    let mut missing: Vec<IpAddr> = subnets.iter().map(keelson_mesh::device_address).collect();
    let addresses = keelson_netlink::addresses(links, index).await;
    for message in addresses.map_err(failed(format!("read the addresses of {NAME}")))? {
        let ip = message
            .attributes
            .iter()
            .find_map(|attribute| match attribute {
                AddressAttribute::Address(ip) => Some(*ip),
                _ => None,
            });
        match ip {
            Some(ip) if missing.contains(&ip) => missing.retain(|other| *other != ip),
            // The kernel's own.
            Some(IpAddr::V6(ip)) if ip.is_unicast_link_local() => {}
            _ => {
                let removed = links.address().del(message).execute().await;
                removed.map_err(failed(format!("take an old address from {NAME}")))?;
            }
        }
    }
    for ip in missing {
        if ip.is_ipv6() {
            // A host may have IPv6 off on new links. If it stays off, the next step says so.
            let _ = keelson_files::overwrite(
                format!("/proc/sys/net/ipv6/conf/{NAME}/disable_ipv6"),
                "0",
            );
        }
        let longest = if ip.is_ipv4() { 32 } else { 128 };
        links
            .address()
            .add_ip(index, ip, longest)
            .execute()
            .await
            .map_err(failed(format!("give {ip} to {NAME}")))?;
    }
    Ok(())
}
