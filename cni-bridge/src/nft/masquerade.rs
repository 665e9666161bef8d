//! ipMasq: what leaves a pod network for elsewhere goes out under the node's address.
//!
//! One base chain for each pod network in table `keelson-cni`, with one rule that depends on the
//! network alone. It is made by the first pod and serves all that follow, so nothing is written for
//! a pod and nothing can leak; removing the table removes it all
//! (`nft delete table ip keelson-cni`). The rule carries what it was made of as its comment: an ADD
//! that finds it so is done after one read.

use ipnet::IpNet;
use keelson_nftables::fields::{ip, ip6};
use keelson_nftables::{Batch, Chain, Family, Hook, Rule, Table, dump, priority};

use super::TABLE;
use crate::protocol::Error;

/// Packets from `network` to anywhere but `network`, multicast and `except` are masqueraded.
pub fn ensure(network: IpNet, except: &[IpNet]) -> Result<(), Error> {
    let network = network.trunc();
    let multicast: IpNet = if network.addr().is_ipv4() {
        "224.0.0.0/4"
    } else {
        "ff00::/8"
    }
    .parse()
    .expect("a network");
    let mut inside = vec![network, multicast];
    inside.extend(
        except
            .iter()
            .filter(|other| other.addr().is_ipv4() == network.addr().is_ipv4())
            .map(IpNet::trunc),
    );

    let (table, chain, comment) = (table(&network), chain_name(&network), comment(&inside));
    let refused = |error| Error::netlink(format!("setting up masquerade for {network}: {error}"));
    let present = dump::rules(&table).map_err(refused)?;
    let mut present = present.iter().filter(|rule| rule.chain == chain);
    if present.next().is_some_and(|rule| rule.comment == comment) && present.next().is_none() {
        return Ok(());
    }

    let (source, destination) = if network.addr().is_ipv4() {
        (ip::SADDR, ip::DADDR)
    } else {
        (ip6::SADDR, ip6::DADDR)
    };
    let leaves = inside
        .iter()
        .fold(Rule::new().within(source, network), |rule, other| {
            rule.outside(destination, *other)
        });
    let mut batch = Batch::default();
    batch.add_table(&table);
    batch.add_chain(
        &table,
        &Chain::nat(chain.clone(), Hook::Postrouting, priority::SOURCE_NAT),
    );
    batch.flush_chain(&table, &chain);
    batch.add_rule(&table, &chain, &leaves.masquerade().comment(&comment));
    batch.commit().map_err(refused)
}

/// The network is no longer on this node. One that was never masqueraded is no error.
pub fn forget(network: IpNet) -> Result<(), Error> {
    let network = network.trunc();
    let (table, chain) = (table(&network), chain_name(&network));
    let mut batch = Batch::default();
    batch.flush_chain(&table, &chain);
    batch.delete_chain(&table, &chain);
    match batch.commit() {
        Err(error) if !error.is(libc::ENOENT) => Err(Error::netlink(format!(
            "removing the masquerade for {network}: {error}"
        ))),
        _ => Ok(()),
    }
}

fn table(network: &IpNet) -> Table {
    Table::new(
        if network.addr().is_ipv4() {
            Family::Ipv4
        } else {
            Family::Ipv6
        },
        TABLE,
    )
}

/// nft's own grammar for names knows no colon.
fn chain_name(network: &IpNet) -> String {
    format!("masquerade-{network}").replace(':', "_")
}

fn comment(inside: &[IpNet]) -> String {
    let texts: Vec<String> = inside.iter().map(IpNet::to_string).collect();
    let text = format!("not to {}", texts.join(" "));
    // nft shows at most 128 bytes; past that a digest still tells one rule from another.
    if text.len() > 120 {
        use sha2::Digest;
        return format!(
            "not to {}",
            hex::encode(sha2::Sha256::digest(text.as_bytes()))
        );
    }
    text
}
