//! The cluster DNS address: the node has it on its loopback link, so that packets of its pods end here.

use std::net::IpAddr;

use futures::TryStreamExt;
use rtnetlink::Error;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, CacheInfo};

/// The kernel numbers `lo` so in every network namespace.
const LOOPBACK: u32 = 1;

/// Gives the address to the node if it does not have it.
pub async fn ensure(address: IpAddr) -> Result<(), Error> {
    let (connection, links, _) = rtnetlink::new_connection().map_err(|_| Error::RequestFailed)?;
    let connection = keelson_process::spawn(connection);
    let whole = if address.is_ipv4() { 32 } else { 128 };
    let mut request = links.address().add(LOOPBACK, address, whole);
    if address.is_ipv6() {
        // Usable at once, and deprecated: every node has the address, so none may choose it as the source of its own traffic.
        let mut lifetimes = CacheInfo::default();
        (lifetimes.ifa_preferred, lifetimes.ifa_valid) = (0, u32::MAX);
        request.message_mut().header.flags = AddressHeaderFlags::Nodad;
        request.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetimes));
    }
    let added = request.execute().await;
    connection.abort();
    match added {
        Err(Error::NetlinkError(there)) if there.raw_code() == -nix::libc::EEXIST => Ok(()),
        added => added,
    }
}

/// Takes the address from the node if it has it.
pub async fn remove(address: IpAddr) -> Result<(), Error> {
    let (connection, links, _) = rtnetlink::new_connection().map_err(|_| Error::RequestFailed)?;
    let connection = keelson_process::spawn(connection);
    let found = links.address().get().set_link_index_filter(LOOPBACK).set_address_filter(address).execute();
    let removed = found.try_for_each(|message| links.address().del(message).execute()).await;
    connection.abort();
    removed
}
