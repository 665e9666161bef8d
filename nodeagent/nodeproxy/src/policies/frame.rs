//! The part of a table that does not depend on policies: its hooks, and the packets that always
//! pass.
//!
//! Only the first packet of a connection is filtered. Egress and ingress are chains one after the
//! other, since accepting ends a chain. What the node itself sends to its pods passes unless its
//! gateway sent it. What pods send to their own node passes, as the API says, but for queries to
//! the node's name server: upstream that is a pod, which policies must admit.

use std::net::IpAddr;
use std::time::Duration;

use keelson_grpc::observation::TRIAL_PORTS;
use keelson_nftables::fields::{Base, Field, ct, icmp, ip6, meta, th};
use keelson_nftables::tally::Tally;
use keelson_nftables::{
    Batch, Chain, Comparison, DataType, Element, Family, Hook, IpVersion, Rule, Set, Table,
    Verdict, priority,
};

use super::gateways;
use super::policy::{Direction, Protocol};

/// How long a response may keep a sender waiting on a bridge; conntrack's own time for a datagram
/// that has had a reply.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// Datagrams that wait for a response on a bridge, at most.
const MAX_REPLIES: u32 = 65_536;

const TCP_FLAGS: Field = Field::Payload {
    base: Base::Transport,
    offset: 13,
    length: 1,
};
const SYN: u32 = u32::from_ne_bytes([0x02, 0, 0, 0]);
const ACK: u32 = u32::from_ne_bytes([0x10, 0, 0, 0]);
const ECHO_REQUEST: u8 = 8;
const FRAGMENT: Field = Field::Payload {
    base: Base::Network,
    offset: 6,
    length: 2,
};
const FRAGMENT_OFFSET: u32 = u32::from_ne_bytes([0x1f, 0xff, 0, 0]);
/// Types of ICMPv6 below it are errors.
const ECHO_REQUEST_6: u8 = 128;
const ECHO_REPLY_6: u8 = 129;
/// The offset and flags of an IPv6 fragment header that follows the fixed header.
const FRAGMENT_6: Field = Field::Payload {
    base: Base::Network,
    offset: 42,
    length: 2,
};
const FRAGMENT_OFFSET_6: u32 = u32::from_ne_bytes([0xff, 0xf8, 0, 0]);

/// What policies have dropped. The chain of the same name counts a packet and drops it, so only
/// such packets pay for that.
pub const DROPPED: Tally = Tally {
    name: "dropped",
    size: 2048,
    timeout: keelson_process::recent::RETENTION,
};

/// From the addresses of pods to the chains that filter their traffic.
pub fn isolated(version: IpVersion, direction: Direction) -> Set {
    Set::new(
        format!("isolated-{}", direction.name()),
        &[version.address_type()],
    )
    .to_verdicts()
}

/// On a bridge each rule names its IP version. `nft` would otherwise print addresses as raw bytes,
/// and could not load them.
pub fn new_rule(family: Family, version: IpVersion) -> Rule {
    match family {
        Family::Bridge => Rule::new().is(meta::PROTOCOL, version.ether_type()),
        _ => Rule::new(),
    }
}

pub fn write(batch: &mut Batch, table: &Table, version: IpVersion, name_servers: &[IpAddr]) {
    batch.add_table(table);
    Direction::BOTH
        .iter()
        .for_each(|direction| batch.add_set(table, &isolated(version, *direction)));
    batch.add_set(table, &DROPPED.set(version));
    batch.add_chain(table, &Chain::regular(DROPPED.name));
    let begin = || new_rule(table.family, version);
    // What `keelson why --try` and `keelson doctor` send is dropped without being counted.
    let trial = begin()
        .between(th::SPORT, *TRIAL_PORTS.start(), *TRIAL_PORTS.end())
        .verdict(Verdict::Drop);
    for rule in [
        trial,
        DROPPED.count(version, begin()),
        Rule::new().verdict(Verdict::Drop),
    ] {
        batch.add_rule(table, DROPPED.name, &rule);
    }
    let (source, destination) = (version.source(), version.destination());
    let evaluated =
        |rule: Rule, direction, field| rule.verdict_by(&[field], &isolated(version, direction));
    let egress = evaluated(begin(), Direction::Egress, source);
    let ingress = evaluated(begin(), Direction::Ingress, destination);
    if table.family == Family::Bridge {
        batch.add_set(table, &replies(version));
        let expected =
            [Protocol::Udp, Protocol::Sctp].map(|protocol| expect_reply(version, protocol));
        let known = known_on_bridge(version);
        base_chain(
            batch,
            table,
            "forward-egress",
            Hook::Forward,
            0,
            &known,
            &[egress],
        );
        base_chain(
            batch,
            table,
            "forward-ingress",
            Hook::Forward,
            1,
            &known,
            &[ingress],
        );
        base_chain(
            batch,
            table,
            "forward-answers",
            Hook::Forward,
            2,
            &known,
            &expected,
        );
        return;
    }
    let known = known(version);
    base_chain(
        batch,
        table,
        "forward-egress",
        Hook::Forward,
        0,
        &known,
        &[egress],
    );
    base_chain(
        batch,
        table,
        "forward-ingress",
        Hook::Forward,
        1,
        &known,
        &[ingress],
    );
    let from_gateway = evaluated(
        Rule::new().has(meta::MARK, gateways::MARK),
        Direction::Ingress,
        destination,
    );
    base_chain(
        batch,
        table,
        "output-ingress",
        Hook::Output,
        0,
        &known,
        &[from_gateway],
    );
    if !name_servers.is_empty() {
        let servers = Set::new("name-servers", &[version.address_type()]);
        batch.add_set(table, &servers);
        batch.add_elements(
            table,
            &servers,
            name_servers.iter().map(|address| Element::new(*address)),
        );
        let dns_query = evaluated(
            Rule::new().among(&[destination], &servers),
            Direction::Egress,
            source,
        );
        base_chain(
            batch,
            table,
            "input-egress",
            Hook::Input,
            0,
            &known,
            &[dns_query],
        );
    }
}

fn base_chain(
    batch: &mut Batch,
    table: &Table,
    name: &'static str,
    hook: Hook,
    priority: i32,
    known: &[Rule],
    rules: &[Rule],
) {
    batch.add_chain(
        table,
        &Chain::filter(name, hook, priority::FILTER + priority),
    );
    known
        .iter()
        .chain(rules)
        .for_each(|rule| batch.add_rule(table, name, rule));
}

/// Packets of accepted connections, errors about them, and neighbor discovery.
fn known(version: IpVersion) -> Vec<Rule> {
    let discovery = (version == IpVersion::V6).then(|| Rule::new().neighbor_discovery());
    let known = [Rule::new().has(ct::STATE, ct::ESTABLISHED | ct::RELATED)]
        .into_iter()
        .chain(discovery);
    known.map(|rule| rule.verdict(Verdict::Accept)).collect()
}

/// Few kernels follow connections on a bridge, so the packets themselves must say what they are. A
/// TCP connection comes about by its first packet alone; who is asked by other protocols may
/// respond for a while.
fn known_on_bridge(version: IpVersion) -> Vec<Rule> {
    let begin = || new_rule(Family::Bridge, version);
    let of = |protocol: i32| Rule::new().is(meta::L4PROTO, protocol as u8);
    let mut known = vec![Rule::new().is_not(meta::PROTOCOL, version.ether_type())];
    match version {
        IpVersion::V4 => known.extend([
            begin().has(FRAGMENT, FRAGMENT_OFFSET),
            of(libc::IPPROTO_ICMP).is_not(icmp::TYPE, ECHO_REQUEST),
        ]),
        IpVersion::V6 => known.extend([
            begin()
                .is(ip6::NEXTHDR, libc::IPPROTO_FRAGMENT as u8)
                .has(FRAGMENT_6, FRAGMENT_OFFSET_6),
            of(libc::IPPROTO_ICMPV6).compare(icmp::TYPE, Comparison::Less, ECHO_REQUEST_6),
            of(libc::IPPROTO_ICMPV6).is(icmp::TYPE, ECHO_REPLY_6),
            begin().neighbor_discovery(),
        ]),
    }
    let packet = [
        version.source(),
        th::SPORT,
        version.destination(),
        th::DPORT,
        meta::L4PROTO,
    ];
    known.extend([
        of(libc::IPPROTO_TCP).lacks(TCP_FLAGS, SYN),
        of(libc::IPPROTO_TCP).has(TCP_FLAGS, ACK),
        begin().among(&packet, &replies(version)),
    ]);
    known
        .into_iter()
        .map(|rule| rule.verdict(Verdict::Accept))
        .collect()
}

fn replies(version: IpVersion) -> Set {
    let key = [
        version.address_type(),
        DataType::Port,
        version.address_type(),
        DataType::Port,
        DataType::Protocol,
    ];
    Set::new("answers", &key)
        .dynamic(MAX_REPLIES)
        .timeouts(RESPONSE_TIMEOUT)
}

fn expect_reply(version: IpVersion, protocol: Protocol) -> Rule {
    let response = [
        version.destination(),
        th::DPORT,
        version.source(),
        th::SPORT,
        meta::L4PROTO,
    ];
    let datagram = new_rule(Family::Bridge, version).is(meta::L4PROTO, protocol.number());
    datagram.update(&replies(version), &response, &[], RESPONSE_TIMEOUT)
}
