//! What every pod needs of its node gets past the firewall of the node's owner: names, and the API
//! server where it runs here.
//!
//! A firewall that lets nobody in, as ufw's does by default, would keep both from them. Nothing
//! else is opened, and to nobody but pods. Unused tables that a reload of the firewall has brought
//! back are removed.

use std::net::IpAddr;
use std::time::Duration;

use keelson_nftables::barriers::{self, Opening, Passage};
use keelson_nftables::{IpVersion, dump};
use keelson_process::BoxError;

use crate::context::{API, Context, SERVICE};
use crate::{dns, parts};

/// Asking whether anything has changed is one short message.
const PERIOD: Duration = Duration::from_secs(2);
/// The name of all that a node opens; whoever removes the node takes it back.
const NAME: &str = "keelson";
const TCP: u8 = libc::IPPROTO_TCP as u8;
const UDP: u8 = libc::IPPROTO_UDP as u8;

/// Runs until the process stops.
pub async fn keep_open(context: Context) -> Result<(), BoxError> {
    let mut seen = None;
    loop {
        let openings = openings(&context);
        let now = (dump::generation().ok(), openings.clone());
        if now.0.is_none() || seen.as_ref() != Some(&now) {
            let opened =
                keelson_process::spawn_blocking(move || barriers::let_through(NAME, &openings));
            if let Err(error) = opened.await? {
                tracing::warn!(%error, "a firewall of this machine may keep pods from names and the API server");
            }
            let options = context.options.clone();
            if let Err(error) =
                keelson_process::spawn_blocking(move || parts::remove_unused_tables(&options))
                    .await?
            {
                tracing::warn!(%error, "cannot remove unused nftables tables");
            }
            seen = Some(now);
        }
        tokio::select! {
            () = keelson_process::next_poll(PERIOD) => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

fn openings(context: &Context) -> Vec<Passage> {
    let names = context
        .options
        .cluster_dns
        .iter()
        .flat_map(|address| [TCP, UDP].map(|way| (*address, way, dns::PORT)));
    let api = context.options.node_ip.iter().flat_map(|address| {
        api_ports(context, *address)
            .into_iter()
            .map(|port| (*address, TCP, port))
    });
    let opening = |(address, protocol, port)| {
        let from = context.options.pods_of(IpVersion::of(address))?;
        Some(Passage::Opening(Opening {
            from,
            address,
            protocol,
            port,
        }))
    };
    names.chain(api).filter_map(opening).collect()
}

/// At which ports of an address of this node the API server serves.
fn api_ports(context: &Context, own: IpAddr) -> Vec<u16> {
    let mut ports = Vec::new();
    for slice in context.endpoint_slices.by_index(SERVICE, API) {
        let mut addresses = slice
            .endpoints
            .iter()
            .flatten()
            .flat_map(|endpoint| &endpoint.addresses);
        if addresses.any(|address| address.parse::<IpAddr>() == Ok(own)) {
            let numbers = slice
                .ports
                .iter()
                .flatten()
                .filter_map(|port| u16::try_from(port.port?).ok());
            ports.extend(numbers);
        }
    }
    ports
}
