//! How Services lie in the kernel: a table of our own for each address family.
//!
//! What differs from Service to Service is in maps, so a connection costs the same lookups whatever
//! their number:
//!
//! - `services`: address, protocol and port → the chain that chooses an endpoint, or what else
//!   becomes of the connection;
//! - `endpoints`: address, protocol, port and a number → the endpoint of that number. One chain
//!   `pick-N` serves all frontends with N endpoints: it looks up a random number below N;
//! - `outside` and `outside-endpoints`: the same for clients from outside the cluster, where they
//!   are to reach endpoints of this node only;
//! - `affinity`: client, address, protocol and port → the endpoint that the client had last. Rules
//!   write it when a connection leaves (`sticky` says for which endpoints, and for how long);
//! - `guarded` and `allowed`: frontends that not everybody may use, and who may;
//! - `cluster-ips`: addresses where a port without a Service is refused (at an address without a
//!   Service, all is dropped);
//! - `hairpins`: endpoints of this node, each beside itself. One that is sent to itself sees the
//!   node's address instead, or it would reply to itself.
//!
//! The other sets are [`tallies`].

use std::time::Duration;

use ipnet::IpNet;
use keelson_nftables::fields::{ct, meta, random, th};
use keelson_nftables::{
    Batch, Chain, Data, DataType, Field, Hook, IpVersion, Reject, Rule, Set, Table, Verdict,
    priority,
};

use super::chains::Choice;
use super::tallies::{self, NO_ENDPOINT};
use crate::policies::GATEWAY_MARK;
use crate::services::frontend::Protocol;
use crate::services::loopback;

/// The name of the proxy's Service tables in all families.
pub const NAME: &str = "keelson-services";
/// Packets that are to leave under the node's address; kube-proxy's bit.
const MASQUERADE: u32 = 0x4000;
/// Clients that are remembered at most; past that, new ones go anywhere.
const CLIENTS: u32 = 1 << 17;
/// `ct protocol`. With `meta l4proto` in the key of a set of ranges, nft 1.0.6 builds a rule that
/// the kernel rejects.
const CONNECTION_PROTOCOL: Field = Field::Connection {
    key: 10,
    length: 1,
    direction: None,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Map {
    Services,
    Endpoints,
    Outside,
    OutsideEndpoints,
    Sticky,
    Guarded,
    Allowed,
    ClusterIps,
    Hairpins,
}

impl Map {
    pub const ALL: [Map; 9] = [
        Map::Services,
        Map::Endpoints,
        Map::Outside,
        Map::OutsideEndpoints,
        Map::Sticky,
        Map::Guarded,
        Map::Allowed,
        Map::ClusterIps,
        Map::Hairpins,
    ];
}

pub struct Layout {
    pub version: IpVersion,
    pub table: Table,
    pub affinity: Set,
    pub sets: Vec<Set>,
    /// Addresses of the cluster's pods, if it has any of this family.
    pods: Option<IpNet>,
    /// Where Services have their addresses. What is for none of them goes nowhere.
    pub ranges: Vec<IpNet>,
    pub guards_loopback: bool,
}

impl Layout {
    pub fn new(version: IpVersion, pods: Option<IpNet>) -> Layout {
        let address = version.address_type();
        let frontend = [address, DataType::Protocol, DataType::Port];
        let endpoint = [address, DataType::Port];
        let set = |map| match map {
            Map::Services => Set::new("services", &frontend).to_verdicts(),
            Map::Endpoints => Set::new("endpoints", &[&frontend[..], &[DataType::Random]].concat())
                .to_data(&endpoint),
            Map::Outside => Set::new("outside", &frontend).to_verdicts(),
            Map::OutsideEndpoints => Set::new(
                "outside-endpoints",
                &[&frontend[..], &[DataType::Random]].concat(),
            )
            .to_data(&endpoint),
            Map::Sticky => Set::new("sticky", &[&frontend[..], &endpoint].concat()).to_verdicts(),
            Map::Guarded => Set::new("guarded", &frontend),
            Map::Allowed => Set::new("allowed", &[&[address], &frontend[..]].concat()).intervals(),
            Map::ClusterIps => Set::new("cluster-ips", &[address]),
            Map::Hairpins => Set::new("hairpins", &[address, address]),
        };
        let affinity =
            Set::new("affinity", &[&[address], &frontend[..]].concat()).to_data(&endpoint);
        Layout {
            version,
            table: Table::new(version.family(), NAME),
            affinity: affinity.timeouts(Duration::ZERO).dynamic(CLIENTS),
            sets: Map::ALL.map(set).to_vec(),
            pods,
            ranges: Vec::new(),
            guards_loopback: false,
        }
    }

    pub fn set(&self, map: Map) -> &Set {
        &self.sets[map as usize]
    }

    /// Puts everything there that does not depend on Services. Chains that are there get their
    /// rules anew.
    pub fn lay_out(&self, batch: &mut Batch) {
        batch.add_table(&self.table);
        for set in self.sets.iter().chain([&self.affinity]) {
            batch.add_set(&self.table, set);
        }
        tallies::add_sets(batch, &self.table, self.version);
        let flows = self
            .pods
            .map(|pods| tallies::flows(self.version, pods, GATEWAY_MARK))
            .unwrap_or_default();
        // Services go before host ports, as upstream's do. A virtual IP is an address of its node,
        // so a pod there would take it.
        let (nat, destination_nat) = (Chain::nat, priority::DESTINATION_NAT - 1);
        let source_nat = priority::SOURCE_NAT;
        let chains = [
            (Chain::regular("services"), self.services()),
            (
                nat("prerouting", Hook::Prerouting, destination_nat),
                self.prerouting(),
            ),
            (
                nat("output", Hook::Output, destination_nat),
                vec![self.guard(), enter()],
            ),
            (
                Chain::filter("forward", Hook::Forward, priority::FILTER),
                self.forward(),
            ),
            (
                Chain::filter("leaving", Hook::Output, priority::FILTER),
                self.leaving(),
            ),
            (
                Chain::filter("remember", Hook::Postrouting, source_nat - 10),
                self.remember(),
            ),
            (
                nat("count-leaving", Hook::Postrouting, source_nat - 20),
                flows.clone(),
            ),
            (nat("count-arriving", Hook::Input, source_nat - 20), flows),
            (
                nat("postrouting", Hook::Postrouting, source_nat),
                self.postrouting(),
            ),
        ];
        for (chain, rules) in &chains {
            self.add_chain(batch, chain, rules);
        }
        if self.guards_loopback {
            let chain = Chain::filter("loopback", Hook::Prerouting, priority::RAW);
            self.add_chain(batch, &chain, &loopback::rules());
        }
    }

    fn add_chain(&self, batch: &mut Batch, chain: &Chain, rules: &[Rule]) {
        batch.add_chain(&self.table, chain);
        batch.flush_chain(&self.table, &chain.name);
        for rule in rules {
            batch.add_rule(&self.table, &chain.name, rule);
        }
    }

    pub fn add_choice(&self, batch: &mut Batch, choice: &Choice) {
        self.add_chain(
            batch,
            &Chain::regular(choice.to_string()),
            &self.choice(choice),
        );
    }

    fn frontend(&self) -> [Field; 3] {
        [self.version.destination(), meta::L4PROTO, th::DPORT]
    }

    fn client_and_frontend(&self) -> [Field; 4] {
        [
            self.version.source(),
            self.version.destination(),
            meta::L4PROTO,
            th::DPORT,
        ]
    }

    /// Matches what does not come from the cluster's pods.
    fn comes_from_outside(&self) -> Rule {
        match self.pods {
            Some(pods) => Rule::new().outside(self.version.source(), pods),
            None => Rule::new(),
        }
    }

    fn guard(&self) -> Rule {
        let guarded = Rule::new().among(&self.frontend(), self.set(Map::Guarded));
        let key = [
            self.version.source(),
            self.version.destination(),
            CONNECTION_PROTOCOL,
            th::DPORT,
        ];
        guarded
            .not_among(&key, self.set(Map::Allowed))
            .verdict(Verdict::Drop)
    }

    fn prerouting(&self) -> Vec<Rule> {
        vec![
            self.guard(),
            self.comes_from_outside()
                .verdict_by(&self.frontend(), self.set(Map::Outside)),
            enter(),
        ]
    }

    fn services(&self) -> Vec<Rule> {
        let known = Rule::new().among(&[self.version.destination()], self.set(Map::ClusterIps));
        let served = Rule::new().verdict_by(&self.frontend(), self.set(Map::Services));
        // These are dropped later, unless they are for the cluster DNS, which never comes here.
        let strays = self
            .ranges
            .iter()
            .map(|range| Rule::new().within(self.version.destination(), *range));
        let strays = strays.filter_map(|stray| self.without_endpoint(stray));
        [served]
            .into_iter()
            .chain(self.refuse(known))
            .chain(strays)
            .collect()
    }

    fn refuse(&self, matching: Rule) -> Vec<Rule> {
        self.without_endpoint(matching.clone())
            .into_iter()
            .chain([matching.reject(Reject::PortUnreachable)])
            .collect()
    }

    /// Clients outside the cluster could fill the set.
    fn without_endpoint(&self, matching: Rule) -> Option<Rule> {
        let of_pods = matching.within(self.version.source(), self.pods?);
        Some(NO_ENDPOINT.count(
            self.version,
            of_pods.not_among(&[th::SPORT], &tallies::trial_ports()),
        ))
    }

    /// What does not belong to a connection any more is not translated back: a client that hears so
    /// from its endpoint itself would break the connection off.
    fn forward(&self) -> Vec<Rule> {
        let pods = |pods: IpNet| Rule::new().within(self.version.source(), pods);
        let lost = self
            .pods
            .map(|all| pods(all).has(ct::STATE, ct::INVALID).verdict(Verdict::Drop));
        [tallies::refused(self.version)]
            .into_iter()
            .chain(lost)
            .chain(self.stray(&Rule::new()))
            .collect()
    }

    /// Addresses that the node has itself (that of the cluster's DNS) are reached by its loopback.
    fn leaving(&self) -> Vec<Rule> {
        self.stray(&Rule::new().is_not(meta::OIFNAME, Data::interface("lo")))
            .collect()
    }

    /// What still has a Service's address after all translation is for nobody, and the way out of
    /// the node is not for it. A client that was faster than the rules of its Service tries again,
    /// which it would not if it were refused.
    fn stray(&self, begun: &Rule) -> impl Iterator<Item = Rule> {
        self.ranges.iter().map(|range| {
            begun
                .clone()
                .within(self.version.destination(), *range)
                .verdict(Verdict::Drop)
        })
    }

    /// Notes which endpoint a client got, for those that are to stay with it.
    fn remember(&self) -> Vec<Rule> {
        let key = [
            self.version.original_destination(),
            meta::L4PROTO,
            ct::ORIGINAL_PROTO_DST,
            self.version.destination(),
            th::DPORT,
        ];
        let rule = |protocol: Protocol| {
            let new = with_ports(protocol).has(ct::STATE, ct::NEW);
            new.has(ct::STATUS, ct::DNAT)
                .verdict_by(&key, self.set(Map::Sticky))
        };
        Protocol::ALL.map(rule).to_vec()
    }

    fn postrouting(&self) -> Vec<Rule> {
        let itself = Rule::new().has(ct::STATUS, ct::DNAT);
        let itself = itself.among(
            &[self.version.source(), self.version.destination()],
            self.set(Map::Hairpins),
        );
        vec![
            itself.masquerade(),
            Rule::new()
                .lacks(meta::MARK, MASQUERADE)
                .verdict(Verdict::Return),
            Rule::new().clear_bits(meta::MARK, MASQUERADE).masquerade(),
        ]
    }

    fn choice(&self, choice: &Choice) -> Vec<Rule> {
        let [address, protocol, port] = self.frontend();
        let any = |map, count| {
            Rule::new().dnat_by(&[address, protocol, port, random(count)], self.set(map))
        };
        let known = || Rule::new().dnat_by(&self.client_and_frontend(), &self.affinity);
        let mark = || self.comes_from_outside().set_bits(meta::MARK, MASQUERADE);
        // For the instant in which the endpoints are already others than the chain: the client asks
        // again.
        let lost = || Rule::new().verdict(Verdict::Drop);
        match *choice {
            Choice::Refuse => self.refuse(Rule::new()),
            Choice::Pick {
                outside: false,
                sticky: false,
                count,
            } => vec![mark(), any(Map::Endpoints, count), lost()],
            Choice::Pick {
                outside: false,
                sticky: true,
                count,
            } => {
                vec![mark(), known(), any(Map::Endpoints, count), lost()]
            }
            Choice::Pick {
                outside: true,
                sticky: false,
                count,
            } => vec![any(Map::OutsideEndpoints, count), lost()],
            Choice::Pick {
                outside: true,
                sticky: true,
                count,
            } => {
                vec![known(), any(Map::OutsideEndpoints, count), lost()]
            }
            Choice::Remember(seconds) => {
                let client = [
                    self.version.original_source(),
                    self.version.original_destination(),
                    meta::L4PROTO,
                    ct::ORIGINAL_PROTO_DST,
                ];
                let endpoint = [self.version.destination(), th::DPORT];
                let time = Duration::from_secs(seconds.into());
                let rule = |protocol: Protocol| {
                    with_ports(protocol).update(&self.affinity, &client, &endpoint, time)
                };
                Protocol::ALL.map(rule).to_vec()
            }
        }
    }
}

/// `nft` loads `ct original proto-dst` only after a match of the protocol, but does not print a
/// match that a later port implies. It does print this comparison, which holds for every endpoint.
fn with_ports(protocol: Protocol) -> Rule {
    Rule::new()
        .is(meta::L4PROTO, protocol.number())
        .is_not(th::DPORT, 0_u16)
}

fn enter() -> Rule {
    Rule::new().verdict(Verdict::jump("services"))
}
