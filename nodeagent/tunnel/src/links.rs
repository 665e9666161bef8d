//! Matches on a node's network links, which the filters of the encrypted and of the plain network
//! share.

use ipnet::IpNet;
use keelson_nftables::fields::{ct, fib, meta};
use keelson_nftables::{Data, Field, IpVersion, Rule, Verdict};

/// One end of a packet's way through the node.
#[derive(Clone, Copy)]
pub enum Side {
    Arrival,
    Departure,
}

/// Narrows the rule to interfaces that lead neither to the pods on `bridge` nor to the node's NFS
/// servers.
pub fn off_pod_links(rule: Rule, interface: Field, bridge: &str) -> Rule {
    rule.is_not(interface, Data::interface(bridge))
        .lacks_prefix(interface, keelson_mesh::SERVER_LINKS)
}

/// Matches the Ethernet links that the node shares with other machines. A VPN's device has no
/// neighbors, and is not among them.
pub fn on_ethernet(side: Side, bridge: &str) -> Rule {
    // The keys are `meta iiftype` and `meta oiftype`.
    let (key, name) = match side {
        Side::Arrival => (8, meta::IIFNAME),
        Side::Departure => (9, meta::OIFNAME),
    };
    let rule = Rule::new().is(
        Field::Meta { key, length: 2 },
        Data::bytes(&libc::ARPHRD_ETHER.to_ne_bytes()),
    );
    off_pod_links(rule, name, bridge)
}

/// Returns rules that drop the connections which `senders` route to one of the ranges through this
/// node.
///
/// The machine's own addresses stay open, in case a range overlaps its site's network. The cluster
/// DNS has such an address, but its queries are not tracked.
pub fn drop_routed<'a>(senders: &Rule, ranges: impl Iterator<Item = &'a IpNet>) -> Vec<Rule> {
    let unasked = |range: &IpNet| {
        let rule = senders
            .clone()
            .within(IpVersion::of(range.addr()).destination(), *range);
        let routed = rule.clone().has(ct::STATE, ct::NEW | ct::INVALID);
        [
            routed.is_not(fib::DADDR_TYPE, Data::number(fib::LOCAL)),
            rule.has(ct::STATE, ct::UNTRACKED),
        ]
    };
    ranges
        .flat_map(unasked)
        .map(|rule| rule.verdict(Verdict::Drop))
        .collect()
}
