//! All nodes and the pods on them, kept current in small steps.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use keelson_client::{Cached as _, ObjectKey};

use super::budget;
use super::census::Census;
use super::tally::Namespaces;
use super::{Budget, Counts, NodeInfo, PodChange, PodInfo, Storage, Subject, Tally, Topology};

/// What a change of a node can mean to a pod that fits nowhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Nothing that decides has changed: a heartbeat, say.
    Nothing,
    /// Something that may help.
    Relevant,
}

/// Where a pod is counted.
struct Location {
    node: String,
    pod: Arc<PodInfo>,
    assumed: bool,
}

/// The cluster as the next decision sees it.
#[derive(Default)]
pub struct ClusterState {
    nodes: BTreeMap<String, NodeInfo>,
    locations: HashMap<ObjectKey, Location>,
    namespaces: Namespaces,
    census: Census,
    /// On how many nodes each image is.
    image_nodes: HashMap<String, usize>,
    /// The names of the nodes that exist, sorted.
    names: Vec<String>,
    /// Pods for which room is being made on a node.
    nominated: HashMap<ObjectKey, String>,
    pub storage: Storage,
    pub(crate) devices: super::Devices,
    budgets: BTreeMap<ObjectKey, Budget>,
    /// The pods on nodes that use a claim.
    claim_users: HashMap<ObjectKey, BTreeSet<ObjectKey>>,
    /// How many pods on nodes have each priority.
    priorities: BTreeMap<i32, usize>,
    /// Not yet taken by [`Self::take_pod_changes`].
    pod_changes: Vec<PodChange>,
}

impl ClusterState {
    /// Makes room for so many more pods.
    pub(crate) fn reserve(&mut self, pods: usize) {
        self.locations.reserve(pods);
    }

    /// Keeps the room that is made on `node` for this pod from pods of lower priority.
    pub fn nominate(&mut self, pod: Arc<PodInfo>, node: &str) {
        self.end_nomination(&pod.key);
        self.nominated.insert(pod.key.clone(), node.to_owned());
        self.nodes
            .entry(node.to_owned())
            .or_default()
            .nominees
            .push(pod);
    }

    /// The node on which room is made for the pod. Its status says so only later, but also to the
    /// next leader.
    pub fn promised(&self, pod: &PodInfo) -> Option<&NodeInfo> {
        self.node(
            self.nominated
                .get(&pod.key)
                .or(pod.pod.status.nominated_node_name.as_ref())?,
        )
    }

    pub fn set_budget(&mut self, key: &ObjectKey, budget: Option<Budget>) {
        match budget {
            Some(budget) => self.budgets.insert(key.clone(), budget),
            None => self.budgets.remove(key),
        };
    }

    /// See [`budget::protected_first`].
    pub(crate) fn protected_first(&self, pods: &mut Vec<&Arc<PodInfo>>) -> usize {
        budget::protected_first(&self.budgets, pods)
    }

    /// The less important pods for which room was to be kept on the node, too: who preempts there
    /// takes it from them.
    pub fn outdone(&self, node: &str, by: &PodInfo) -> Vec<Arc<PodInfo>> {
        let nominees = self
            .nodes
            .get(node)
            .into_iter()
            .flat_map(|node| &node.nominees);
        nominees
            .filter(|pod| pod.priority < by.priority)
            .cloned()
            .collect()
    }

    /// Gives the node back on which room is no longer kept.
    pub fn end_nomination(&mut self, key: &ObjectKey) -> Option<String> {
        let node = self.nominated.remove(key)?;
        let info = self.nodes.get_mut(&node)?;
        info.nominees.retain(|pod| pod.key != *key);
        if info.is_void() {
            self.nodes.remove(&node);
        }
        Some(node)
    }

    /// What happened to pods on nodes since this was last asked.
    pub fn take_pod_changes(&mut self) -> Vec<PodChange> {
        std::mem::take(&mut self.pod_changes)
    }

    pub fn users_of_claim(&self, claim: &ObjectKey) -> impl Iterator<Item = &ObjectKey> {
        self.claim_users.get(claim).into_iter().flatten()
    }

    fn count(&mut self, pod: Arc<PodInfo>, node: &str) -> Option<Arc<PodInfo>> {
        for (claim, _) in &pod.claims {
            self.claim_users
                .entry(claim.clone())
                .or_default()
                .insert(pod.key.clone());
        }
        let node = self.nodes.entry(node.to_owned()).or_default();
        let before = node.add_pod(pod.clone());
        self.census.shift_pod(&pod, node, 1, &self.namespaces);
        before
            .iter()
            .for_each(|before| self.census.shift_pod(before, node, -1, &self.namespaces));
        *self.priorities.entry(pod.priority).or_default() += 1;
        before
            .iter()
            .for_each(|before| uncount(&mut self.priorities, before.priority));
        self.pod_changes
            .extend(PodChange::between(before.clone(), Some(pod)));
        before
    }

    /// Nodes that exist, by name.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.nodes.values().filter(|node| node.node.is_some())
    }

    /// The same, beginning with the one of this number (modulo theirs).
    pub fn nodes_from(&self, start: usize) -> impl Iterator<Item = &NodeInfo> {
        let first = self
            .names
            .get(start % self.names.len().max(1))
            .cloned()
            .unwrap_or_default();
        let all = self
            .nodes
            .range(first.clone()..)
            .chain(self.nodes.range(..first));
        all.map(|(_, node)| node).filter(|node| node.node.is_some())
    }

    /// How many of these pods there are at each value of a node label.
    pub fn tally(&self, subject: Subject, topology_key: &str) -> Arc<Tally> {
        self.census.tally(
            subject,
            Topology::named(topology_key),
            &self.nodes,
            &self.namespaces,
        )
    }

    /// Where pods are that this one must not come near.
    pub fn avoiding(&self, pod: &PodInfo) -> impl Iterator<Item = Arc<Tally>> {
        let labels = self.namespace_labels(&pod.key.namespace);
        self.census
            .avoiding
            .iter()
            .filter(move |(term, _)| term.matches(pod, labels))
            .map(|(_, tally)| tally.clone())
    }

    /// How much the pods in each domain like to have this one near.
    pub fn liking(&self, pod: &PodInfo) -> impl Iterator<Item = (Topology, &Counts)> {
        let labels = self.namespace_labels(&pod.key.namespace);
        let meaning = self
            .census
            .liking
            .iter()
            .filter(move |(term, _)| term.matches(pod, labels));
        meaning.map(|(term, weights)| (term.topology(), weights))
    }

    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.nodes.get(name).filter(|node| node.node.is_some())
    }

    /// Returns the lowest priority among the pods on nodes.
    pub(crate) fn lowest_priority(&self) -> Option<i32> {
        self.priorities.keys().next().copied()
    }

    pub fn node_count(&self) -> usize {
        self.names.len()
    }

    pub fn namespace_labels(&self, namespace: &str) -> Option<&BTreeMap<String, String>> {
        self.namespaces.get(namespace)
    }

    pub fn nodes_with_image(&self, image: &str) -> usize {
        self.image_nodes.get(image).copied().unwrap_or_default()
    }

    pub fn set_namespace(&mut self, name: &str, labels: Option<BTreeMap<String, String>>) {
        self.census.namespaces_changed();
        match labels {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
    }

    pub fn set_node(&mut self, node: Arc<Node>) -> NodeChange {
        let name = node.metadata.name.clone().unwrap_or_default();
        if let Err(index) = self.names.binary_search(&name) {
            self.names.insert(index, name.clone());
        }
        let info = self.nodes.entry(name).or_default();
        let change = match &info.node {
            Some(old) if !decides_otherwise(old, &node) => NodeChange::Nothing,
            _ => NodeChange::Relevant,
        };
        for image in info.images.keys() {
            decrement(&mut self.image_nodes, image);
        }
        let mut shift = |info: &NodeInfo, by| {
            if change == NodeChange::Relevant {
                self.census.shift_node(info, by, &self.namespaces);
            }
        };
        shift(info, -1);
        info.set_node(node);
        shift(info, 1);
        for image in info.images.keys() {
            *self.image_nodes.entry(image.clone()).or_default() += 1;
        }
        change
    }

    /// The node is gone; its pods are still counted on it until they are gone, too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(info) = self.nodes.get_mut(name) else {
            return;
        };
        let Ok(index) = self
            .names
            .binary_search_by(|other| other.as_str().cmp(name))
        else {
            return;
        };
        self.names.remove(index);
        self.census.shift_node(info, -1, &self.namespaces);
        info.node = None;
        info.domains.clear();
        for image in std::mem::take(&mut info.images).keys() {
            decrement(&mut self.image_nodes, image);
        }
        if info.is_void() {
            self.nodes.remove(name);
        }
    }

    /// Counts a bound pod on its node, confirming it if it was assumed there. Gives the node back
    /// on which something became free.
    pub fn set_pod(&mut self, pod: Arc<PodInfo>) -> Option<String> {
        let node = pod.node_name()?.to_owned();
        let freed = match self.locations.get(&pod.key) {
            Some(index) if index.node != node || index.pod.uid() != pod.uid() => {
                self.remove_pod(&pod.key.clone())
            }
            _ => None,
        };
        let index = Location {
            node: node.clone(),
            pod: pod.clone(),
            assumed: false,
        };
        self.locations.insert(pod.key.clone(), index);
        // Somebody else may have bound it.
        let promised = self.end_nomination(&pod.key);
        let before = self.count(pod.clone(), &node);
        let was_resized = before.is_some_and(|before| before.requests != pod.requests);
        freed.or(promised).or_else(|| was_resized.then_some(node))
    }

    /// Counts a pod on the node that it was just given. Gives the node back on which room is no
    /// longer kept for it.
    pub fn assume(&mut self, pod: Arc<PodInfo>, node: &str) -> Option<String> {
        let index = Location {
            node: node.to_owned(),
            pod: pod.clone(),
            assumed: true,
        };
        let promised = self.end_nomination(&pod.key);
        self.locations.insert(pod.key.clone(), index);
        self.count(pod, node);
        promised
    }

    /// Whether the pod (with this uid) was given a node and is not seen bound yet.
    pub fn is_assumed(&self, key: &ObjectKey, uid: &str) -> bool {
        self.locations
            .get(key)
            .is_some_and(|index| index.assumed && index.pod.uid() == uid)
    }

    /// The binding did not come about.
    pub fn forget(&mut self, key: &ObjectKey, uid: &str) -> Option<String> {
        if self.is_assumed(key, uid) {
            self.remove_pod(key)
        } else {
            None
        }
    }

    /// Forgets an earlier pod of the same name; the node that it was counted on.
    pub fn remove_predecessor(&mut self, key: &ObjectKey, uid: &str) -> Option<String> {
        let is_other = self
            .locations
            .get(key)
            .is_some_and(|index| index.pod.uid() != uid);
        if is_other { self.remove_pod(key) } else { None }
    }

    /// The pod is gone or finished; the node that it was counted on, or that room was kept on for
    /// it.
    pub fn remove_pod(&mut self, key: &ObjectKey) -> Option<String> {
        let promised = self.end_nomination(key);
        let Some(index) = self.locations.remove(key) else {
            return promised;
        };
        if let Some(info) = self.nodes.get_mut(&index.node) {
            let pod = info.remove_pod(key);
            pod.iter()
                .for_each(|pod| self.census.shift_pod(pod, info, -1, &self.namespaces));
            for (claim, _) in pod.iter().flat_map(|pod| &pod.claims) {
                if let Some(users) = self.claim_users.get_mut(claim)
                    && users.remove(key)
                    && users.is_empty()
                {
                    self.claim_users.remove(claim);
                }
            }
            pod.iter()
                .for_each(|pod| uncount(&mut self.priorities, pod.priority));
            self.pod_changes.extend(PodChange::between(pod, None));
            if info.is_void() {
                self.nodes.remove(&index.node);
            }
        }
        Some(index.node)
    }
}

fn decrement(counts: &mut HashMap<String, usize>, key: &str) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

/// Whether filters may see the new node otherwise than the old.
fn decides_otherwise(old: &Node, new: &Node) -> bool {
    let allocatable = |node: &Node| {
        node.status
            .as_ref()
            .and_then(|status| status.allocatable.clone())
    };
    old.uid() != new.uid()
        || old
            .spec
            .as_ref()
            .map(|spec| (&spec.taints, spec.unschedulable))
            != new
                .spec
                .as_ref()
                .map(|spec| (&spec.taints, spec.unschedulable))
        || old.metadata.labels != new.metadata.labels
        || allocatable(old) != allocatable(new)
}

fn uncount(counts: &mut BTreeMap<i32, usize>, priority: i32) {
    match counts.get_mut(&priority) {
        Some(count @ 2..) => *count -= 1,
        _ => drop(counts.remove(&priority)),
    }
}
