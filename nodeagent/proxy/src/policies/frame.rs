//! What stands in a table whatever the policies say: where the kernel asks, and which packets need no judgement.
//!
//! Only the first packet of a connection is judged. Egress and ingress are chains one after the other, since accepting
//! ends a chain. What the node itself sends to its pods passes unless its gateway sent it. What pods send to their own node
//! passes, as the API says, but for questions to the node's name server: upstream that is a pod, which policies must admit.

use std::net::Ipv4Addr;
use std::time::Duration;

use keelson_nftables::fields::{Base, Field, ct, ip, meta, th};
use keelson_nftables::{Batch, Chain, DataType, Element, Family, Hook, Rule, Set, Table, Verdict, priority};

use super::gateways;
use super::policy::{Direction, Protocol};

/// How long an answer may keep a sender waiting on a bridge; conntrack's own time for a datagram that was answered.
const ANSWER: Duration = Duration::from_secs(120);
/// Datagrams that wait for an answer on a bridge, at most.
const ANSWERS: u32 = 65_536;

const TCP_FLAGS: Field = Field::Payload { base: Base::Transport, offset: 13, length: 1 };
const SYN: u32 = u32::from_ne_bytes([0x02, 0, 0, 0]);
const ACK: u32 = u32::from_ne_bytes([0x10, 0, 0, 0]);
const ICMP_TYPE: Field = Field::Payload { base: Base::Transport, offset: 0, length: 1 };
const ECHO_REQUEST: u8 = 8;
const FRAGMENT: Field = Field::Payload { base: Base::Network, offset: 6, length: 2 };
const FRAGMENT_OFFSET: u32 = u32::from_ne_bytes([0x1f, 0xff, 0, 0]);

/// From the addresses of pods to the chains that judge them.
pub fn isolated(direction: Direction) -> Set {
    Set::new(format!("isolated-{}", direction.name()), &[DataType::Ipv4Address]).to_verdicts()
}

pub fn write(batch: &mut Batch, table: &Table, name_servers: &[Ipv4Addr]) {
    batch.add_table(table);
    Direction::BOTH.iter().for_each(|direction| batch.add_set(table, &isolated(*direction)));
    let judged = |rule: Rule, direction, field| rule.verdict_by(&[field], &isolated(direction));
    let egress = judged(Rule::new(), Direction::Egress, ip::SADDR);
    let ingress = judged(Rule::new(), Direction::Ingress, ip::DADDR);
    if table.family == Family::Bridge {
        batch.add_set(table, &answers());
        let expected = [Protocol::Udp, Protocol::Sctp].map(expect_answer);
        base_chain(batch, table, "forward-egress", Hook::Forward, 0, &known_on_bridge(), &[egress]);
        base_chain(batch, table, "forward-ingress", Hook::Forward, 1, &known_on_bridge(), &[ingress]);
        base_chain(batch, table, "forward-answers", Hook::Forward, 2, &known_on_bridge(), &expected);
        return;
    }
    base_chain(batch, table, "forward-egress", Hook::Forward, 0, &[known()], &[egress]);
    base_chain(batch, table, "forward-ingress", Hook::Forward, 1, &[known()], &[ingress]);
    let from_gateway = judged(Rule::new().has(meta::MARK, gateways::MARK), Direction::Ingress, ip::DADDR);
    base_chain(batch, table, "output-ingress", Hook::Output, 0, &[known()], &[from_gateway]);
    if !name_servers.is_empty() {
        let servers = Set::new("name-servers", &[DataType::Ipv4Address]);
        batch.add_set(table, &servers);
        batch.add_elements(table, &servers, name_servers.iter().map(|address| Element::new(*address)));
        let question = judged(Rule::new().among(&[ip::DADDR], &servers), Direction::Egress, ip::SADDR);
        base_chain(batch, table, "input-egress", Hook::Input, 0, &[known()], &[question]);
    }
}

fn base_chain(
    batch: &mut Batch,
    table: &Table,
    name: &'static str,
    hook: Hook,
    place: i32,
    known: &[Rule],
    rules: &[Rule],
) {
    batch.add_chain(table, &Chain::filter(name, hook, priority::FILTER + place));
    known.iter().chain(rules).for_each(|rule| batch.add_rule(table, name, rule));
}

/// Packets of connections that were judged, and errors about them.
fn known() -> Rule {
    Rule::new().has(ct::STATE, ct::ESTABLISHED | ct::RELATED).verdict(Verdict::Accept)
}

/// Few kernels follow connections on a bridge, so the packets themselves must say what they are. A TCP connection comes
/// about by its first packet alone; who is asked by other protocols may answer for a while.
fn known_on_bridge() -> Vec<Rule> {
    let of = |protocol: i32| Rule::new().is(meta::L4PROTO, protocol as u8);
    let known = [
        Rule::new().is_not(meta::PROTOCOL, libc::ETH_P_IP as u16),
        Rule::new().has(FRAGMENT, FRAGMENT_OFFSET),
        of(libc::IPPROTO_TCP).lacks(TCP_FLAGS, SYN),
        of(libc::IPPROTO_TCP).has(TCP_FLAGS, ACK),
        of(libc::IPPROTO_ICMP).is_not(ICMP_TYPE, ECHO_REQUEST),
        Rule::new().among(&[ip::SADDR, th::SPORT, ip::DADDR, th::DPORT, meta::L4PROTO], &answers()),
    ];
    known.map(|rule| rule.verdict(Verdict::Accept)).into()
}

fn answers() -> Set {
    let key = [DataType::Ipv4Address, DataType::Port, DataType::Ipv4Address, DataType::Port, DataType::Protocol];
    Set::new("answers", &key).dynamic(ANSWERS).timeouts(ANSWER)
}

fn expect_answer(protocol: Protocol) -> Rule {
    let answer = [ip::DADDR, th::DPORT, ip::SADDR, th::SPORT, meta::L4PROTO];
    Rule::new().is(meta::L4PROTO, protocol.number()).update(&answers(), &answer, &[], ANSWER)
}
