//! Sets and rules of the planner in the words of nftables.

use keelson_nftables::fields::{Field, meta, th};
use keelson_nftables::{DataType, Family, IpVersion, Verdict as Outcome};

use super::frame::{DROPPED, new_rule};
use super::ruleset::{Match, Rule, Set, Side, Verdict};

pub fn set(version: IpVersion, name: &str, set: &Set) -> keelson_nftables::Set {
    let named = |key: &[DataType]| keelson_nftables::Set::new(name.to_owned(), key);
    match set {
        Set::Addresses(_) => named(&[version.address_type()]),
        Set::Endpoints(_) => named(&[version.address_type(), DataType::Protocol, DataType::Port]),
        Set::Ranges(_) => named(&[version.address_type()]).intervals(),
    }
}

pub fn rule(family: Family, version: IpVersion, rule: &Rule) -> keelson_nftables::Rule {
    let matches = rule
        .matches
        .iter()
        .fold(new_rule(family, version), |rule, one| {
            matching(version, rule, one)
        });
    matches.verdict(match &rule.verdict {
        Verdict::Accept => Outcome::Accept,
        Verdict::Drop => Outcome::goto(DROPPED.name),
        Verdict::Jump(chain) => Outcome::jump(chain.clone()),
    })
}

fn matching(
    version: IpVersion,
    rule: keelson_nftables::Rule,
    one: &Match,
) -> keelson_nftables::Rule {
    // Rules only refer to a set's name.
    let named = |name: &str| keelson_nftables::Set::new(name.to_owned(), &[]);
    match one {
        Match::Address(side, address) => rule.is(field(version, *side), *address),
        Match::AddressIn(side, set) => rule.among(&[field(version, *side)], &named(set)),
        Match::Protocol(protocol) => rule.is(meta::L4PROTO, protocol.number()),
        Match::Ports(protocol, first, last) => {
            let rule = rule.is(meta::L4PROTO, protocol.number());
            if first == last {
                rule.is(th::DPORT, *first)
            } else {
                rule.between(th::DPORT, *first, *last)
            }
        }
        Match::EndpointIn(set) => rule.among(
            &[version.destination(), meta::L4PROTO, th::DPORT],
            &named(set),
        ),
    }
}

fn field(version: IpVersion, side: Side) -> Field {
    match side {
        Side::Source => version.source(),
        Side::Destination => version.destination(),
    }
}
