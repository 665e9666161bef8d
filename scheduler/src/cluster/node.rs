//! A node with its pods and what they take of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, NodeSelector, Taint};
use keelson_client::{ObjectKey, placement};
use keelson_volumes::storage::sized::Room;
use smallvec::SmallVec;

use super::topology::domains;
use super::{Domain, PodInfo, Resources, Topology};

/// Amounts are kept as sums, so that adding and removing a pod costs the same however many there
/// are.
#[derive(Debug, Default)]
pub struct NodeInfo {
    name: Arc<str>,
    /// `None` while pods are known on a node that is not.
    pub node: Option<Arc<Node>>,
    pub allocatable: Resources,
    pub requested: Resources,
    pub score_requested: Resources,
    pub pods: BTreeMap<ObjectKey, Arc<PodInfo>>,
    /// Sizes of the images on the node by name.
    pub images: BTreeMap<String, i64>,
    /// Pods of it with required anti-affinity.
    pub anti_affine_pods: usize,
    /// What every decision asks of the object stands here too: the way through its pointers takes
    /// longer than the filters.
    is_tainted: bool,
    is_unschedulable: bool,
    /// Its labels. As many as nodes have by themselves need no pointer.
    pub(super) domains: SmallVec<(Topology, Domain), 8>,
    /// Pods for which room is being made here.
    pub(super) nominees: Vec<Arc<PodInfo>>,
}

impl NodeInfo {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn set_node(&mut self, node: Arc<Node>) {
        self.name = node.metadata.name.as_deref().unwrap_or_default().into();
        let status = node.status.as_ref();
        self.allocatable = Resources::of(status.and_then(|status| status.allocatable.as_ref()));
        self.images.clear();
        for image in status
            .and_then(|status| status.images.as_ref())
            .into_iter()
            .flatten()
        {
            for name in image.names.iter().flatten() {
                self.images
                    .insert(name.clone(), image.size_bytes.unwrap_or_default());
            }
        }
        self.domains = domains(node.metadata.labels.as_ref()).into();
        self.is_tainted = node
            .spec
            .as_ref()
            .and_then(|spec| spec.taints.as_ref())
            .is_some_and(|taints| !taints.is_empty());
        self.is_unschedulable = node
            .spec
            .as_ref()
            .and_then(|spec| spec.unschedulable)
            .unwrap_or_default();
        self.node = Some(node);
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        self.node
            .as_ref()?
            .metadata
            .labels
            .as_ref()?
            .get(key)
            .map(String::as_str)
    }

    /// Returns what the node says about its room for volumes of the class `sized`.
    pub(crate) fn sized_room(&self) -> Option<Room> {
        Room::of(&self.node.as_ref()?.metadata.annotations)
    }

    pub fn domain(&self, topology: Topology) -> Option<Domain> {
        self.domains
            .iter()
            .find(|(of, _)| *of == topology)
            .map(|(_, domain)| *domain)
    }

    /// Whether it has all of the labels, and meets one of the affinity's terms.
    pub fn is_selected(
        &self,
        labels: &[(Topology, Domain)],
        affinity: Option<&NodeSelector>,
    ) -> bool {
        let is_met = |term| placement::matches_term(term, Some(self.name()), |key| self.label(key));
        labels.iter().all(|label| self.domains.contains(label))
            && affinity.is_none_or(|affinity| affinity.node_selector_terms.iter().any(is_met))
    }

    pub fn taints(&self) -> &[Taint] {
        let spec = self
            .node
            .as_ref()
            .filter(|_| self.is_tainted)
            .and_then(|node| node.spec.as_ref());
        spec.and_then(|spec| spec.taints.as_deref())
            .unwrap_or_default()
    }

    pub fn is_unschedulable(&self) -> bool {
        self.is_unschedulable
    }

    /// The pods that are not here yet, and whose room is kept from `pod`.
    pub(crate) fn nominated_before(&self, pod: &PodInfo) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.nominees
            .iter()
            .filter(|other| other.priority >= pod.priority && other.key != pod.key)
    }

    /// Nothing speaks of this node any more.
    pub(super) fn is_void(&self) -> bool {
        self.node.is_none() && self.pods.is_empty() && self.nominees.is_empty()
    }

    /// Gives back what the pod was here before.
    pub fn add_pod(&mut self, pod: Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        self.requested.add(&pod.requests);
        self.score_requested.add(&pod.score_requests);
        self.anti_affine_pods += usize::from(!pod.anti_affinity.is_empty());
        let old = self.pods.insert(pod.key.clone(), pod)?;
        self.discount(&old);
        Some(old)
    }

    pub fn remove_pod(&mut self, key: &ObjectKey) -> Option<Arc<PodInfo>> {
        let pod = self.pods.remove(key)?;
        self.discount(&pod);
        Some(pod)
    }

    fn discount(&mut self, pod: &PodInfo) {
        self.requested.subtract(&pod.requests);
        self.score_requested.subtract(&pod.score_requests);
        self.anti_affine_pods -= usize::from(!pod.anti_affinity.is_empty());
    }

    /// A copy to try things on: without some of the pods.
    pub fn without<'a>(&self, pods: impl IntoIterator<Item = &'a ObjectKey>) -> NodeInfo {
        let mut copy = NodeInfo {
            name: self.name.clone(),
            node: self.node.clone(),
            allocatable: self.allocatable.clone(),
            requested: self.requested.clone(),
            score_requested: self.score_requested.clone(),
            pods: self.pods.clone(),
            images: BTreeMap::new(),
            is_tainted: self.is_tainted,
            is_unschedulable: self.is_unschedulable,
            domains: self.domains.clone(),
            nominees: Vec::new(),
            anti_affine_pods: self.anti_affine_pods,
        };
        for key in pods {
            copy.remove_pod(key);
        }
        copy
    }
}
