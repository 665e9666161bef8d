//! What the table counts for `keelson why` and `keelson network flows`.
//!
//! Connections are counted in chains of the type `nat`, which only a connection's first packet
//! passes. Other packets pay for one comparison, which finds the resets of closed ports.

use std::time::Duration;

use ipnet::IpNet;
use keelson_grpc::observation::TRIAL_PORTS;
use keelson_nftables::fields::{Base, Field, meta, th};
use keelson_nftables::tally::Tally;
use keelson_nftables::{
    Batch, Data, DataType, Element, Error, IpVersion, Rule, Set, Table, Verdict, dump,
};
use keelson_process::recent::RETENTION;

const HOUR: Duration = Duration::from_secs(3600);

pub const NO_ENDPOINT: Tally = Tally {
    name: "no-endpoint",
    size: 1024,
    timeout: RETENTION,
};
pub const REFUSED: Tally = Tally {
    name: "refused",
    size: 1024,
    timeout: RETENTION,
};
/// Among pods, from them and to them. They are apart so that the many addresses outside displace no
/// pod's.
pub const FLOWS: [Tally; 3] = [
    Tally {
        name: "flows",
        size: 8192,
        timeout: HOUR,
    },
    Tally {
        name: "flows-out",
        size: 2048,
        timeout: HOUR,
    },
    Tally {
        name: "flows-in",
        size: 2048,
        timeout: HOUR,
    },
];

const TCP_SEQUENCE: Field = Field::Payload {
    base: Base::Transport,
    offset: 4,
    length: 4,
};
const TCP_FLAGS: Field = Field::Payload {
    base: Base::Transport,
    offset: 13,
    length: 1,
};
const RST: u32 = u32::from_ne_bytes([0x04, 0, 0, 0]);
/// Only a packet of this network namespace's own sockets has one.
const SOCKET_OWNER: Field = Field::Meta { key: 10, length: 4 };

/// Connections from these ports of a pod are Keelson's own, and are not counted.
pub fn trial_ports() -> Set {
    Set::new("trial-ports", &[DataType::Port])
}

/// The comment of this set's only element is the machine's uptime when the counting began. The
/// kernel leaves an existing element as it is, so the time survives a restart of the proxy and is
/// lost with the table, exactly as the counts are.
fn counted_since() -> Set {
    Set::new("counted-since", &[DataType::Port])
}

fn uptime_seconds() -> u32 {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    uptime
        .split('.')
        .next()
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or(0)
}

pub fn add_sets(batch: &mut Batch, table: &Table, version: IpVersion) {
    let tallies = [NO_ENDPOINT, REFUSED]
        .into_iter()
        .chain(FLOWS)
        .map(|tally| tally.set(version));
    for set in tallies.chain([trial_ports(), counted_since()]) {
        batch.add_set(table, &set);
    }
    batch.add_elements(table, &trial_ports(), TRIAL_PORTS.map(Element::new));
    batch.add_elements(
        table,
        &counted_since(),
        [Element::new(0_u16).comment(&uptime_seconds().to_string())],
    );
}

/// Returns for how long the table has counted, which is zero if it is missing.
pub fn counted_seconds(table: &Table) -> Result<u32, Error> {
    let since = dump::elements(table, &counted_since())?
        .first()
        .and_then(|element| element.comment.parse().ok());
    Ok(since.map_or(0, |since| uptime_seconds().saturating_sub(since)))
}

/// The reset of a segment without an acknowledgement has the sequence number zero (RFC 9293,
/// section 3.5.2).
pub fn refused(version: IpVersion) -> Rule {
    let reset = Rule::new()
        .is(meta::L4PROTO, libc::IPPROTO_TCP as u8)
        .is(TCP_SEQUENCE, Data::number(0))
        .has(TCP_FLAGS, RST);
    REFUSED.count_replies(version, reset.not_among(&[th::DPORT], &trial_ports()))
}

/// For the first packets that the filters have passed. `gateway` is the mark of the gateway's
/// packets.
pub fn flows(version: IpVersion, pods: IpNet, gateway: u32) -> Vec<Rule> {
    let (source, destination, [among, out, into]) =
        (version.source(), version.destination(), FLOWS);
    vec![
        // Probes come from the same address as the gateway's connections, and no policy has to
        // allow them.
        Rule::new()
            .is_not(SOCKET_OWNER, Data::number(u32::MAX))
            .lacks(meta::MARK, gateway)
            .verdict(Verdict::Return),
        Rule::new()
            .within(source, pods)
            .among(&[th::SPORT], &trial_ports())
            .verdict(Verdict::Return),
        among.count(
            version,
            Rule::new().within(source, pods).within(destination, pods),
        ),
        out.count(
            version,
            Rule::new().within(source, pods).outside(destination, pods),
        ),
        into.count(
            version,
            Rule::new().outside(source, pods).within(destination, pods),
        ),
    ]
}
