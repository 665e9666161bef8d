//! Removes from cni-bridge's tables what a saved ruleset has brought back: the host ports of pods
//! that are gone, and the rules of subnets that the node no longer has.
//!
//! The plugin does not know which pods exist, and CNI's GC, which would tell it, must not run while
//! a pod is being attached.

use std::net::IpAddr;

use ipnet::IpNet;
use keelson_nftables::dump::{self, Fingerprint};
use keelson_nftables::{Batch, Connection, DataType, Element, Error, IpVersion, Set, Table};
use keelson_process::BoxError;

use super::Network;
use super::config::NetworkList;

const TABLE: &str = "keelson-cni";
const BUILT_IN_NETWORK: &str = "bridge";

pub fn fingerprints() -> Result<Vec<Option<Fingerprint>>, Error> {
    IpVersion::BOTH
        .iter()
        .map(|version| dump::fingerprint(&Table::new(version.family(), TABLE), None))
        .collect()
}

impl Network {
    /// `subnets` are the node's own, and empty while they are unknown. Blocks, and fails if
    /// nftables changes meanwhile.
    pub fn prune_tables(&self, subnets: &[IpNet]) -> Result<(), BoxError> {
        let (generation, mut batch) = (dump::generation()?, Batch::default());
        for version in IpVersion::BOTH {
            let table = Table::new(version.family(), TABLE);
            self.prune_host_ports(&mut batch, &table, version)?;
            if !subnets.is_empty() {
                prune_subnets(&mut batch, &table, subnets)?;
            }
        }
        Ok(Connection::open()?.commit_at(&batch, generation)?)
    }

    fn prune_host_ports(
        &self,
        batch: &mut Batch,
        table: &Table,
        version: IpVersion,
    ) -> Result<(), BoxError> {
        let configured = NetworkList::first(&self.options.conf_dir)
            .ok()
            .map(|list| list.name);
        let key = [version.address_type(), DataType::Protocol, DataType::Port];
        for map in [
            Set::new("host-ports", &key),
            Set::new("all-host-ports", &key[1..]),
        ] {
            for element in dump::elements(table, &map)? {
                let Some((sandbox, network)) = element.comment.split_once(' ') else {
                    continue;
                };
                // Another runtime may use the plugin for networks of its own.
                let is_ours = network == BUILT_IN_NETWORK || configured.as_deref() == Some(network);
                // An attachment is recorded before its ADD, so a pod that is starting keeps its
                // ports.
                if is_ours && self.attachments.of_container(sandbox)?.is_empty() {
                    batch.delete_elements(table, &map, [Element::new(element.key)]);
                }
            }
        }
        Ok(())
    }
}

/// The subnet of any other bridge is known by the node's address in it.
fn prune_subnets(batch: &mut Batch, table: &Table, subnets: &[IpNet]) -> Result<(), BoxError> {
    let (mut rules, mut addresses) = (dump::rules(table)?, Vec::new());
    for address in nix::ifaddrs::getifaddrs()?.filter_map(|interface| interface.address) {
        addresses.extend(address.as_sockaddr_in().map(|it| IpAddr::from(it.ip())));
        addresses.extend(address.as_sockaddr_in6().map(|it| IpAddr::from(it.ip())));
    }
    let is_used =
        |subnet: IpNet| subnets.contains(&subnet) || addresses.iter().any(|it| subnet.contains(it));
    let is_gone = |text: &str| {
        text.replace('_', ":")
            .parse()
            .is_ok_and(|subnet| !is_used(subnet))
    };
    for rule in rules
        .iter()
        .filter(|rule| rule.comment.strip_prefix("from ").is_some_and(is_gone))
    {
        batch.delete_rule(table, &rule.chain, rule.handle);
    }
    rules.dedup_by(|one, other| one.chain == other.chain);
    for rule in rules
        .iter()
        .filter(|rule| rule.chain.strip_prefix("masquerade-").is_some_and(is_gone))
    {
        batch.flush_chain(table, &rule.chain);
        batch.delete_chain(table, &rule.chain);
    }
    Ok(())
}
