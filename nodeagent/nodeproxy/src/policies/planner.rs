//! From policies, namespaces and pods to the ruleset of this node: pure.
//!
//! Each isolated pod of the node has a chain for a direction: it jumps to the chains of the
//! policies that select the pod and drops what none of them accepted. Peers are sets that all rules
//! share. What a change of a pod elsewhere costs is the lookup whether it is in one of them.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_nftables::IpVersion;

use super::cluster::Cluster;
use super::members::{SharedSets, Source};
use super::pod::{LabelList, Pod};
use super::policy::{Admission, Direction, Policy, Port};
use super::ruleset::{Match, Rule, Ruleset, Side, Verdict, chain_of};

/// The kernel takes names of up to 255 bytes; rules of a chain add a few.
const MAX_NAME_LENGTH: usize = 230;

pub struct Planner {
    cluster: Cluster,
    policies: BTreeMap<ObjectKey, Policy>,
    /// For [`IpVersion::BOTH`]. A family in which no pod of the node is isolated has none.
    sets: [SharedSets; 2],
    /// Whether the ruleset may have changed since it was last asked for.
    stale: bool,
}

impl Planner {
    /// `name_servers` are the node's own addresses at which its pods ask for names.
    pub fn new(node: &str, name_servers: &[IpAddr]) -> Planner {
        let mut cluster = Cluster::new(node);
        if !name_servers.is_empty() {
            cluster.put_pod(Arc::new(Pod::name_server(name_servers.to_vec())));
        }
        Planner {
            cluster,
            policies: BTreeMap::new(),
            sets: IpVersion::BOTH.map(SharedSets::new),
            stale: true,
        }
    }

    pub fn is_stale(&self) -> bool {
        self.stale
    }

    pub fn put_policy(&mut self, policy: Policy) {
        self.policies.insert(policy.key.clone(), policy);
        self.stale = true;
    }

    pub fn remove_policy(&mut self, key: &ObjectKey) {
        self.policies.remove(key);
        self.stale = true;
    }

    pub fn put_pod(&mut self, pod: Arc<Pod>) {
        let (new, old) = self.cluster.put_pod(pod);
        self.change_pod(old.as_deref(), Some(&new));
    }

    pub fn remove_pod(&mut self, key: &ObjectKey) {
        let old = self.cluster.remove_pod(key);
        self.change_pod(old.as_deref(), None);
    }

    pub fn put_namespace(&mut self, name: &str, labels: Option<LabelList>) {
        let old = self.cluster.put_namespace(name, labels);
        if old.as_ref() != self.cluster.labels(name) {
            self.sets
                .iter_mut()
                .for_each(|sets| sets.change_namespace(name, old.as_ref(), &self.cluster));
            self.stale = true;
        }
    }

    /// A pod of this node has got its addresses, of which the API server may not know yet. False
    /// while the pod is not known here.
    pub fn announce(&mut self, key: &ObjectKey, uid: &str, addresses: &[IpAddr]) -> bool {
        let Some((new, old)) = self.cluster.announce(key, uid, addresses) else {
            return false;
        };
        self.change_pod(old.as_deref(), Some(&new));
        true
    }

    fn change_pod(&mut self, old: Option<&Pod>, new: Option<&Pod>) {
        let is_same = match (old, new) {
            (Some(old), Some(new)) => old.counts_as(new),
            _ => false,
        };
        if !is_same {
            self.sets
                .iter_mut()
                .for_each(|sets| sets.change_pod(old, new, &self.cluster));
            self.stale = true;
        }
    }

    /// For [`IpVersion::BOTH`].
    pub fn rulesets(&mut self) -> [Ruleset; 2] {
        self.stale = false;
        self.sets
            .each_mut()
            .map(|sets| Planner::ruleset_of(sets, &self.cluster, &self.policies))
    }

    fn ruleset_of(
        sets: &mut SharedSets,
        cluster: &Cluster,
        policies: &BTreeMap<ObjectKey, Policy>,
    ) -> Ruleset {
        let mut ruleset = Ruleset::default();
        let mut used = HashSet::new();
        for (address, pod) in cluster.tenants(sets.version) {
            for direction in Direction::BOTH {
                // A pod always reaches itself, also by way of a Service.
                let itself = Match::Address(peer_side(direction), address);
                let itself = Rule {
                    matches: vec![itself],
                    verdict: Verdict::Accept,
                };
                let mut rules = vec![itself];
                for (policy, admissions) in selecting(policies, pod, direction) {
                    let chain = policy_chain(policy, direction);
                    rules.push(Rule {
                        matches: Vec::new(),
                        verdict: Verdict::Jump(chain.clone()),
                    });
                    if !ruleset.chains.contains_key(&chain) {
                        let mut name_of = |source: Source| {
                            let name = sets.name_of(&source, cluster);
                            used.insert(name.clone());
                            name
                        };
                        write_policy(&mut ruleset, chain, admissions, direction, &mut name_of);
                    }
                }
                if rules.len() > 1 {
                    rules.push(Rule {
                        matches: Vec::new(),
                        verdict: Verdict::Drop,
                    });
                    ruleset.chains.insert(chain_of(direction, address), rules);
                    ruleset.isolated.insert((direction, address));
                }
            }
        }
        sets.keep(&used);
        ruleset.sets = sets
            .iter()
            .map(|(name, set)| (name.clone(), set.clone()))
            .collect();
        ruleset
    }
}

fn peer_side(direction: Direction) -> Side {
    match direction {
        Direction::Ingress => Side::Source,
        Direction::Egress => Side::Destination,
    }
}

fn selecting<'a>(
    policies: &'a BTreeMap<ObjectKey, Policy>,
    pod: &'a Pod,
    direction: Direction,
) -> impl Iterator<Item = (&'a Policy, &'a [Admission])> {
    let namespace = &pod.key.namespace;
    let own = policies
        .range(ObjectKey::new(namespace, "")..)
        .take_while(move |(key, _)| key.namespace == *namespace);
    own.filter_map(move |(_, policy)| {
        let admissions = policy.admissions(direction)?;
        policy
            .pods
            .matches(&pod.labels)
            .then_some((policy, admissions))
    })
}

fn policy_chain(policy: &Policy, direction: Direction) -> String {
    let name = format!("{}/{}", direction.name(), policy.key);
    if name.len() <= MAX_NAME_LENGTH {
        name
    } else {
        format!("{}/{}", direction.name(), policy.uid)
    }
}

fn write_policy(
    ruleset: &mut Ruleset,
    chain: String,
    admissions: &[Admission],
    direction: Direction,
    name_of: &mut impl FnMut(Source) -> Arc<str>,
) {
    let side = peer_side(direction);
    let mut rules = Vec::new();
    for (index, admission) in admissions.iter().enumerate() {
        let peers: Option<Vec<Match>> = admission.peers.as_ref().map(|peers| {
            peers
                .iter()
                .map(|peer| Match::AddressIn(side, name_of(Source::Peer(peer.clone()))))
                .collect()
        });
        let ports: Option<Vec<Match>> = admission.ports.as_ref().map(|ports| {
            ports
                .iter()
                .map(|port| port_match(port, direction, name_of))
                .collect()
        });
        let accept = |matches| Rule {
            matches,
            verdict: Verdict::Accept,
        };
        match (peers, ports) {
            (None, None) => rules.push(accept(Vec::new())),
            (Some(one), None) | (None, Some(one)) => {
                rules.extend(one.into_iter().map(|one| accept(vec![one])))
            }
            (Some(peers), Some(ports)) if ports.len() == 1 => {
                rules.extend(
                    peers
                        .into_iter()
                        .map(|peer| accept(vec![peer, ports[0].clone()])),
                );
            }
            // The ports once, and not once for each peer.
            (Some(peers), Some(ports)) => {
                let inner = format!("{chain}/{index}");
                let jump = |peer| Rule {
                    matches: vec![peer],
                    verdict: Verdict::Jump(inner.clone()),
                };
                rules.extend(peers.into_iter().map(jump));
                ruleset.chains.insert(
                    inner,
                    ports.into_iter().map(|port| accept(vec![port])).collect(),
                );
            }
        }
    }
    ruleset.chains.insert(chain, rules);
}

fn port_match(
    port: &Port,
    direction: Direction,
    name_of: &mut impl FnMut(Source) -> Arc<str>,
) -> Match {
    match port {
        Port::Any(protocol) => Match::Protocol(*protocol),
        Port::Range(protocol, first, last) => Match::Ports(*protocol, *first, *last),
        Port::Named(protocol, name) => {
            let local = direction == Direction::Ingress;
            Match::EndpointIn(name_of(Source::NamedPort {
                protocol: *protocol,
                name: name.clone(),
                local,
            }))
        }
    }
}

#[cfg(test)]
mod tests;
