//! What the table counts for `keelson why` and `keelson network flows`.
//!
//! Connections are counted in chains of the type `nat`, which only a connection's first packet passes. Other packets pay for one
//! comparison, which finds the resets of closed ports.

use std::time::Duration;

use ipnet::IpNet;
use keelson_nftables::fields::{Base, Field, meta};
use keelson_nftables::tally::Tally;
use keelson_nftables::{Data, IpVersion, Rule, Verdict};
use keelson_process::recent::RETENTION;

const HOUR: Duration = Duration::from_secs(3600);

pub const NO_ENDPOINT: Tally = Tally { name: "no-endpoint", size: 1024, timeout: RETENTION };
pub const REFUSED: Tally = Tally { name: "refused", size: 1024, timeout: RETENTION };
/// Among pods, from them and to them. They are apart so that the many addresses outside displace no pod's.
pub const FLOWS: [Tally; 3] = [
    Tally { name: "flows", size: 8192, timeout: HOUR },
    Tally { name: "flows-out", size: 2048, timeout: HOUR },
    Tally { name: "flows-in", size: 2048, timeout: HOUR },
];

const TCP_SEQUENCE: Field = Field::Payload { base: Base::Transport, offset: 4, length: 4 };
const TCP_FLAGS: Field = Field::Payload { base: Base::Transport, offset: 13, length: 1 };
const RST: u32 = u32::from_ne_bytes([0x04, 0, 0, 0]);
/// Only a packet of this network namespace's own sockets has one.
const SOCKET_OWNER: Field = Field::Meta { key: 10, length: 4 };

/// The reset of a segment without an acknowledgement has the sequence number zero (RFC 9293, section 3.5.2).
pub fn refused(version: IpVersion) -> Rule {
    let reset =
        Rule::new().is(meta::L4PROTO, libc::IPPROTO_TCP as u8).is(TCP_SEQUENCE, Data::number(0)).has(TCP_FLAGS, RST);
    REFUSED.count_replies(version, reset)
}

/// For the first packets that the filters have passed. `gateway` is the mark of the gateway's packets.
pub fn flows(version: IpVersion, pods: IpNet, gateway: u32) -> Vec<Rule> {
    let (source, destination, [among, out, into]) = (version.source(), version.destination(), FLOWS);
    vec![
        // Probes come from the same address as the gateway's connections, and no policy has to allow them.
        Rule::new().is_not(SOCKET_OWNER, Data::number(u32::MAX)).lacks(meta::MARK, gateway).verdict(Verdict::Return),
        among.count(version, Rule::new().within(source, pods).within(destination, pods)),
        out.count(version, Rule::new().within(source, pods).outside(destination, pods)),
        into.count(version, Rule::new().outside(source, pods).within(destination, pods)),
    ]
}
