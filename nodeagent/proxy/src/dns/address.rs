//! The cluster DNS address: the node has it on its loopback link, so that packets of its pods end here.

use std::net::IpAddr;

use futures::TryStreamExt;
use rtnetlink::Error;

/// The kernel numbers `lo` so in every network namespace.
const LOOPBACK: u32 = 1;

/// Gives the address to the node if it does not have it.
pub async fn ensure(address: IpAddr) -> Result<(), Error> {
    let (connection, links, _) = rtnetlink::new_connection().map_err(|_| Error::RequestFailed)?;
    let connection = tokio::spawn(connection);
    let whole = if address.is_ipv4() { 32 } else { 128 };
    let added = links.address().add(LOOPBACK, address, whole).execute().await;
    connection.abort();
    match added {
        Err(Error::NetlinkError(there)) if there.raw_code() == -nix::libc::EEXIST => Ok(()),
        added => added,
    }
}

/// Takes the address from the node if it has it.
pub async fn remove(address: IpAddr) -> Result<(), Error> {
    let (connection, links, _) = rtnetlink::new_connection().map_err(|_| Error::RequestFailed)?;
    let connection = tokio::spawn(connection);
    let found = links.address().get().set_link_index_filter(LOOPBACK).set_address_filter(address).execute();
    let removed = found.try_for_each(|message| links.address().del(message).execute()).await;
    connection.abort();
    removed
}
