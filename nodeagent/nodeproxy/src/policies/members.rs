//! Sets that many rules share: what is in them follows from pods, and changes with them one by one.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use keelson_nftables::IpVersion;

use super::cluster::Cluster;
use super::pod::{LabelList, Pod};
use super::policy::{Block, Namespaces, Peer, Protocol};
use super::ruleset::{Member, Members, Set};

/// What a set is made of. Equal ones are one set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    Peer(Peer),
    /// Pods that have a port of this name: only those of this node where the traffic can go nowhere
    /// else.
    NamedPort {
        protocol: Protocol,
        name: Arc<str>,
        local: bool,
    },
}

struct Followed {
    name: Arc<str>,
    set: Set,
}

/// The shared sets of one IP family.
pub struct SharedSets {
    pub version: IpVersion,
    followed: HashMap<Source, Followed>,
    /// The number in the newest set's name. Names are never reused.
    number: u64,
}

impl SharedSets {
    pub fn new(version: IpVersion) -> SharedSets {
        SharedSets {
            version,
            followed: HashMap::new(),
            number: 0,
        }
    }

    /// The name of the set that is made of `source`. A new one is filled with what there is.
    pub fn name_of(&mut self, source: &Source, cluster: &Cluster) -> Arc<str> {
        if let Some(followed) = self.followed.get(source) {
            return followed.name.clone();
        }
        self.number += 1;
        let (kind, mut set) = match source {
            Source::Peer(Peer::Pods { .. }) => ("pods", Set::Addresses(Members::new())),
            Source::Peer(Peer::Block(block)) => ("block", Set::Ranges(ranges(block, self.version))),
            Source::NamedPort { .. } => ("ports", Set::Endpoints(Members::new())),
        };
        if let Some(members) = set.members_mut() {
            for pod in cluster.pods() {
                if source.takes_namespace(&pod.key.namespace, cluster.labels(&pod.key.namespace)) {
                    add(members, &source.members(pod, self.version, cluster));
                }
            }
        }
        let name: Arc<str> = format!("{kind}-{}", self.number).into();
        self.followed.insert(
            source.clone(),
            Followed {
                name: name.clone(),
                set,
            },
        );
        name
    }

    pub fn change_pod(&mut self, old: Option<&Pod>, new: Option<&Pod>, cluster: &Cluster) {
        let Some(pod) = new.or(old) else { return };
        let labels = cluster.labels(&pod.key.namespace);
        for (source, followed) in &mut self.followed {
            let Some(members) = followed.set.members_mut() else {
                continue;
            };
            if !source.takes_namespace(&pod.key.namespace, labels) {
                continue;
            }
            let [before, after] = [old, new].map(|pod| {
                pod.map(|pod| source.members(pod, self.version, cluster))
                    .unwrap_or_default()
            });
            if before != after {
                add(members, &after);
                remove(members, &before);
            }
        }
    }

    /// To be told after the cluster has changed.
    pub fn change_namespace(&mut self, name: &str, old: Option<&LabelList>, cluster: &Cluster) {
        let new = cluster.labels(name);
        for (source, followed) in &mut self.followed {
            let Some(members) = followed.set.members_mut() else {
                continue;
            };
            let change = match (
                source.takes_namespace(name, old),
                source.takes_namespace(name, new),
            ) {
                (false, true) => add,
                (true, false) => remove,
                _ => continue,
            };
            for pod in cluster.pods_of(name) {
                change(members, &source.members(pod, self.version, cluster));
            }
        }
    }

    /// Forgets the sets that no rule uses any more.
    pub fn keep(&mut self, used: &HashSet<Arc<str>>) {
        self.followed
            .retain(|_, followed| used.contains(&followed.name));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Set)> {
        self.followed
            .values()
            .map(|followed| (&followed.name, &followed.set))
    }
}

impl Source {
    fn takes_namespace(&self, name: &str, labels: Option<&LabelList>) -> bool {
        match self {
            Source::Peer(Peer::Pods {
                namespaces: Namespaces::One(own),
                ..
            }) => **own == *name,
            // A namespace that is not known yet matches no selector.
            Source::Peer(Peer::Pods {
                namespaces: Namespaces::Selected(selector),
                ..
            }) => labels.is_some_and(|labels| selector.matches(labels)),
            Source::Peer(Peer::Block(_)) => false,
            Source::NamedPort { .. } => true,
        }
    }

    /// What the pod adds where its namespace is taken.
    fn members(&self, pod: &Pod, version: IpVersion, cluster: &Cluster) -> Vec<Member> {
        match self {
            Source::Peer(Peer::Pods { pods, .. }) if pods.matches(&pod.labels) => {
                pod.addresses_of(version).map(Member::Address).collect()
            }
            Source::NamedPort {
                protocol,
                name,
                local,
            } if !local || cluster.is_local(pod) => {
                let ports = pod
                    .ports
                    .iter()
                    .filter(|port| port.protocol == *protocol && *port.name == **name);
                let endpoints = ports.flat_map(|port| {
                    pod.addresses_of(version)
                        .map(|ip| Member::Endpoint(ip, port.protocol, port.number))
                });
                endpoints.collect()
            }
            _ => Vec::new(),
        }
    }
}

fn ranges(block: &Block, version: IpVersion) -> Vec<(IpAddr, IpAddr)> {
    if version.has(block.cidr.addr()) {
        block.ranges()
    } else {
        Vec::new()
    }
}

fn add(members: &mut Members, more: &[Member]) {
    for member in more {
        *members.entry(*member).or_insert(0) += 1;
    }
}

fn remove(members: &mut Members, less: &[Member]) {
    for member in less {
        match members.get_mut(member) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(members.remove(member)),
        }
    }
}
