//! The cluster DNS address: the node has it on its loopback link, so that packets of its pods end
//! here.

use std::net::IpAddr;

use ipnet::IpNet;
use keelson_netlink::tolerate;
use rtnetlink::Error;
use rtnetlink::packet_route::address::{AddressAttribute, AddressCacheInfo, AddressHeaderFlags};

/// The kernel numbers `lo` so in every network namespace.
const LOOPBACK: u32 = 1;

/// Gives the address to the node if it does not have it.
pub async fn ensure(address: IpAddr) -> Result<(), Error> {
    let (connection, links, _) = rtnetlink::new_connection().map_err(|_| Error::RequestFailed)?;
    let connection = keelson_process::spawn(connection);
    let mut request = links
        .address()
        .add_ip(LOOPBACK, address, IpNet::from(address).prefix_len());
    if address.is_ipv6() {
        // Usable at once, and deprecated: every node has the address, so none may choose it as the
        // source of its own traffic.
        let mut lifetimes = AddressCacheInfo::default();
        (lifetimes.ifa_preferred, lifetimes.ifa_valid) = (0, u32::MAX);
        request.message_mut().header.flags = AddressHeaderFlags::NoDad;
        request
            .message_mut()
            .attributes
            .push(AddressAttribute::CacheInfo(lifetimes));
    }
    let added = request.execute().await;
    connection.abort();
    tolerate(&[nix::libc::EEXIST], added).map(drop)
}

/// Takes the address from the node if it has it.
pub async fn remove(address: IpAddr) -> Result<(), Error> {
    let (connection, links, _) = rtnetlink::new_connection().map_err(|_| Error::RequestFailed)?;
    let connection = keelson_process::spawn(connection);
    let removed = links
        .address()
        .del_ip(LOOPBACK, address, IpNet::from(address).prefix_len())
        .execute()
        .await;
    connection.abort();
    tolerate(&[nix::libc::EADDRNOTAVAIL], removed).map(drop)
}
