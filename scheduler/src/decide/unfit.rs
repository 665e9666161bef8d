//! Why a pod has no node, and how that is told.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{ClusterState, NodeInfo};
use crate::filters::{Plugin, Rejection, SharedRejection};

/// Why a pod has no node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfit {
    /// The nodes that were evaluated, with what they lack.
    pub rejections: Vec<(String, Rejection)>,
    pub nodes: usize,
}

impl Unfit {
    pub fn plugins(&self) -> BTreeSet<Plugin> {
        self.rejections
            .iter()
            .map(|(_, rejection)| rejection.plugin)
            .collect()
    }

    /// Upstream's text, without the part on preemption.
    pub fn message(&self) -> String {
        let reasons = self
            .rejections
            .iter()
            .flat_map(|(_, rejection)| &rejection.reasons);
        if self.nodes == 0 {
            NO_NODES.to_owned()
        } else {
            histogram(self.nodes, reasons.map(String::as_str))
        }
    }
}

const NO_NODES: &str = "no nodes available to schedule pods";

/// What an [`Unfit`] says, with nothing copied for each node.
#[derive(Debug)]
pub(crate) enum Rejections<'a> {
    /// No node was evaluated.
    Everywhere(Rejection),
    ByNodes(Vec<(&'a NodeInfo, SharedRejection)>),
}

impl<'a> Rejections<'a> {
    /// Nodes that have gone meanwhile are left out.
    pub fn of(
        cluster: &'a ClusterState,
        rejections: impl Iterator<Item = (String, Rejection)>,
    ) -> Rejections<'a> {
        let known = rejections
            .filter_map(|(name, rejection)| Some((cluster.node(&name)?, Cow::Owned(rejection))));
        Rejections::ByNodes(known.collect())
    }

    pub fn unfit(&self, cluster: &ClusterState) -> Unfit {
        let named =
            |node: &NodeInfo, rejection: &Rejection| (node.name().to_owned(), rejection.clone());
        let rejections = match self {
            Rejections::Everywhere(rejection) => {
                cluster.nodes().map(|node| named(node, rejection)).collect()
            }
            Rejections::ByNodes(all) => all
                .iter()
                .map(|(node, refused)| named(node, refused))
                .collect(),
        };
        Unfit {
            rejections,
            nodes: cluster.node_count(),
        }
    }

    /// The nodes that may do without some of their pods.
    pub fn resolvable(&self) -> impl Iterator<Item = &'a NodeInfo> {
        let all = if let Rejections::ByNodes(all) = self {
            &all[..]
        } else {
            &[]
        };
        all.iter()
            .filter(|(_, rejection)| rejection.resolvable)
            .map(|(node, _)| *node)
    }

    /// The plugins that refused, and upstream's text without the part on preemption.
    pub fn summary(&self, nodes: usize) -> (BTreeSet<Plugin>, String) {
        let mut plugins = BTreeSet::new();
        let message = match self {
            Rejections::Everywhere(rejection) => {
                plugins.insert(rejection.plugin);
                format!(
                    "0/{nodes} nodes are available: {}.",
                    rejection.reasons.join(", ")
                )
            }
            Rejections::ByNodes(all) => {
                let mut reasons = Reasons::default();
                for same in all.chunk_by(|(_, one), (_, next)| std::ptr::eq(&**one, &**next)) {
                    let (_, refused) = &same[0];
                    plugins.insert(refused.plugin);
                    refused
                        .reasons
                        .iter()
                        .for_each(|reason| reasons.add(reason, same.len()));
                }
                reasons.histogram(nodes)
            }
        };
        (
            plugins,
            if nodes == 0 {
                NO_NODES.to_owned()
            } else {
                message
            },
        )
    }
}

/// On how many nodes each reason holds.
#[derive(Default)]
pub(crate) struct Reasons(BTreeMap<String, usize>);

impl Reasons {
    pub fn add(&mut self, reason: &str, nodes: usize) {
        if let Some(count) = self.0.get_mut(reason) {
            *count += nodes;
        } else if nodes > 0 {
            self.0.insert(reason.to_owned(), nodes);
        }
    }

    pub fn histogram(&self, nodes: usize) -> String {
        let mut texts: Vec<String> = self
            .0
            .iter()
            .map(|(reason, count)| format!("{count} {reason}"))
            .collect();
        texts.sort();
        match texts.is_empty() {
            true => format!("0/{nodes} nodes are available:"),
            false => format!("0/{nodes} nodes are available: {}.", texts.join(", ")),
        }
    }
}

/// `0/3 nodes are available: 1 Insufficient cpu, 2 Too many
/// pods.`: reasons counted, and sorted as texts.
pub fn histogram<'a>(nodes: usize, reasons: impl Iterator<Item = &'a str>) -> String {
    let mut counted = Reasons::default();
    reasons.for_each(|reason| counted.add(reason, 1));
    counted.histogram(nodes)
}
