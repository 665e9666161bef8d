//! Lets only the node's kernel come from the address that NFS servers admit.
//!
//! A server believes whatever comes from a privileged port of an admitted address. A pod could come
//! from there by the node's network, or by a Service that the node masquerades.

use keelson_nftables::fields::{ct, fib};
use keelson_nftables::{Batch, Chain, Data, Hook, IpVersion, Reject, Rule, Set, Table, priority};

pub const NAMES: [&str; 2] = ["keelson-nfs", "servers"];

pub fn add_chains(
    subnets: &[ipnet::IpNet],
    batch: &mut Batch,
    table: &Table,
    version: IpVersion,
    servers: &Set,
) {
    let to_server = || Rule::new().among(&[version.destination()], servers);
    batch.add_chain(
        table,
        &Chain::filter("output", Hook::Output, priority::FILTER),
    );
    batch.add_rule(
        table,
        "output",
        &to_server()
            .socket_below_root_cgroup()
            .reject(Reject::Prohibited),
    );
    batch.add_chain(
        table,
        &Chain::filter("forward", Hook::Forward, priority::FILTER),
    );
    batch.add_rule(
        table,
        "forward",
        &to_server()
            .has(ct::STATUS, ct::DNAT)
            .reject(Reject::Prohibited),
    );
    // The kernel would choose its source by the route. This one is known to the server, and passes
    // firewalls as pods' addresses do.
    if let Some(address) = super::client_address(subnets, version == IpVersion::V6) {
        batch.add_chain(
            table,
            &Chain::nat("postrouting", Hook::Postrouting, priority::SOURCE_NAT),
        );
        batch.add_rule(
            table,
            "postrouting",
            &to_server()
                .is(fib::SADDR_TYPE, Data::number(fib::LOCAL))
                .snat(address),
        );
    }
}
