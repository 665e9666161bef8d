//! How many pods of some sort each domain of a topology has.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeSelector, Toleration};
use keelson_client::placement::tolerates;
use keelson_objects::selector::label::Selector;

use super::{AffinityTerm, Counts, Domain, NodeInfo, PodInfo, SpreadConstraint, Topology};

/// The labels of each namespace.
pub type Namespaces = HashMap<String, BTreeMap<String, String>>;

/// Which pods count.
#[derive(Clone, Debug, PartialEq)]
pub enum Subject {
    /// The pods that match all of these terms.
    Meant(Vec<AffinityTerm>),
    /// The pods that have this anti-affinity term.
    Avoiding(AffinityTerm),
    /// The pods of the controller with this UID that are not terminating.
    Siblings(String),
    Spread(Box<Spread>),
}

/// The pods that a spread constraint means, on the nodes that it means.
#[derive(Clone, Debug, PartialEq)]
pub struct Spread {
    namespace: Arc<str>,
    selector: Selector,
    /// Only nodes that have the labels of all constraints are domains.
    topologies: Vec<Topology>,
    node_selector: Vec<(Topology, Domain)>,
    node_affinity: Option<NodeSelector>,
    /// None: taints do not matter.
    tolerations: Option<Vec<Toleration>>,
}

impl Subject {
    pub fn spread(pod: &PodInfo, constraint: &SpreadConstraint) -> Subject {
        let alike = pod
            .spread
            .iter()
            .filter(|other| other.required == constraint.required);
        let spec = pod.spec();
        Subject::Spread(Box::new(Spread {
            namespace: pod.key.namespace.clone(),
            selector: constraint.selector.clone(),
            topologies: alike
                .map(|other| Topology::named(&other.topology_key))
                .collect(),
            node_selector: if constraint.honors_affinity {
                pod.node_selector.clone()
            } else {
                Vec::new()
            },
            node_affinity: pod
                .node_affinity()
                .filter(|_| constraint.honors_affinity)
                .cloned(),
            tolerations: constraint
                .honors_taints
                .then(|| spec.tolerations.clone().unwrap_or_default()),
        }))
    }

    pub fn means(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        match self {
            Subject::Meant(terms) => terms
                .iter()
                .all(|term| term.matches(pod, namespaces.get(&*pod.key.namespace))),
            Subject::Avoiding(term) => pod.anti_affinity.contains(term),
            Subject::Siblings(uid) => pod.controller() == Some(uid) && !pod.is_terminating(),
            Subject::Spread(spread) => {
                pod.key.namespace == spread.namespace
                    && !pod.is_terminating()
                    && spread.selector.matches(pod.labels())
            }
        }
    }

    fn covers(&self, node: &NodeInfo) -> bool {
        let Subject::Spread(spread) = self else {
            return true;
        };
        let are_enough = |tolerations: &Vec<Toleration>| {
            let mut repelling = node
                .taints()
                .iter()
                .filter(|taint| taint.effect != "PreferNoSchedule");
            repelling.all(|taint| {
                tolerations
                    .iter()
                    .any(|toleration| tolerates(toleration, taint))
            })
        };
        spread
            .topologies
            .iter()
            .all(|topology| node.domain(*topology).is_some())
            && node.is_selected(&spread.node_selector, spread.node_affinity.as_ref())
            && spread.tolerations.as_ref().is_none_or(are_enough)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Tally {
    pub subject: Subject,
    pub topology: Topology,
    pub pods: Counts,
    /// Only of a spread, for which domains without a pod matter.
    pub nodes: Counts,
}

impl Tally {
    pub(super) fn new(subject: Subject, topology: Topology) -> Tally {
        Tally {
            subject,
            topology,
            pods: Counts::default(),
            nodes: Counts::default(),
        }
    }

    /// The pods in the node's domain; None if it is in none.
    pub fn at(&self, node: &NodeInfo) -> Option<i64> {
        node.domain(self.topology)
            .map(|domain| self.pods.of(domain))
    }

    /// Counts a pod of the node by so many more. Others who hold the tally keep it as it was.
    pub fn shift_pod(
        self: &mut Arc<Self>,
        pod: &PodInfo,
        node: &NodeInfo,
        by: i64,
        namespaces: &Namespaces,
    ) {
        if self.subject.means(pod, namespaces)
            && self.subject.covers(node)
            && let Some(domain) = node.domain(self.topology)
        {
            Arc::make_mut(self).pods.add(domain, by);
        }
    }

    /// Counts the node itself by so many more.
    pub(super) fn shift_node(self: &mut Arc<Self>, node: &NodeInfo, by: i64) {
        if matches!(self.subject, Subject::Spread(_))
            && self.subject.covers(node)
            && let Some(domain) = node.domain(self.topology)
        {
            Arc::make_mut(self).nodes.add(domain, by);
        }
    }
}
