//! The pods and namespaces that policies speak of, as the watches and the node's agent tell of
//! them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_nftables::IpVersion;

use super::pod::{LabelList, Pod};

pub struct Cluster {
    node: Box<str>,
    pods: BTreeMap<ObjectKey, Arc<Pod>>,
    /// The pods of this node.
    local: BTreeSet<ObjectKey>,
    /// Addresses that the agent has given to pods of this node, until the API server shows them
    /// too.
    announced: HashMap<ObjectKey, Vec<IpAddr>>,
    namespaces: HashMap<Box<str>, LabelList>,
}

impl Cluster {
    pub fn new(node: &str) -> Cluster {
        Cluster {
            node: node.into(),
            pods: BTreeMap::new(),
            local: BTreeSet::new(),
            announced: HashMap::new(),
            namespaces: HashMap::new(),
        }
    }

    pub fn is_local(&self, pod: &Pod) -> bool {
        pod.node == self.node
    }

    /// As the API server shows it. Gives the pod as it counts from now, and as it did before.
    pub fn put_pod(&mut self, mut pod: Arc<Pod>) -> (Arc<Pod>, Option<Arc<Pod>>) {
        let is_another = self
            .pods
            .get(&pod.key)
            .is_some_and(|known| known.uid != pod.uid);
        if pod.ended || is_another || self.announced.get(&pod.key) == Some(&pod.addresses) {
            self.announced.remove(&pod.key);
        }
        if let Some(addresses) = self.announced.get(&pod.key) {
            Arc::make_mut(&mut pod).addresses = addresses.clone();
        }
        self.insert(pod)
    }

    /// As the agent has made it, which the API server may not show yet. `None` while nothing is
    /// known of the pod.
    pub fn announce(
        &mut self,
        key: &ObjectKey,
        uid: &str,
        addresses: &[IpAddr],
    ) -> Option<(Arc<Pod>, Option<Arc<Pod>>)> {
        let mut pod = self
            .pods
            .get(key)
            .filter(|known| *known.uid == *uid)?
            .clone();
        if pod.addresses != addresses {
            self.announced.insert(key.clone(), addresses.to_vec());
            Arc::make_mut(&mut pod).addresses = addresses.to_vec();
        }
        Some(self.insert(pod))
    }

    fn insert(&mut self, pod: Arc<Pod>) -> (Arc<Pod>, Option<Arc<Pod>>) {
        if self.is_local(&pod) {
            self.local.insert(pod.key.clone());
        }
        let old = self.pods.insert(pod.key.clone(), pod.clone());
        (pod, old)
    }

    pub fn remove_pod(&mut self, key: &ObjectKey) -> Option<Arc<Pod>> {
        self.local.remove(key);
        self.announced.remove(key);
        self.pods.remove(key)
    }

    pub fn labels(&self, namespace: &str) -> Option<&LabelList> {
        self.namespaces.get(namespace)
    }

    /// The labels before; none for a namespace that is gone or was not there.
    pub fn put_namespace(&mut self, name: &str, labels: Option<LabelList>) -> Option<LabelList> {
        match labels {
            Some(labels) => self.namespaces.insert(name.into(), labels),
            None => self.namespaces.remove(name),
        }
    }

    pub fn pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.values()
    }

    pub fn pods_of<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Pod>> {
        let range = self.pods.range(ObjectKey::new(namespace, "")..);
        range
            .take_while(move |(key, _)| *key.namespace == *namespace)
            .map(|(_, pod)| pod)
    }

    /// Returns the pod that has each address on this node. An address may already belong to a new
    /// pod while its previous pod is terminating.
    pub fn tenants(&self, version: IpVersion) -> BTreeMap<IpAddr, &Arc<Pod>> {
        let mut tenants: BTreeMap<IpAddr, &Arc<Pod>> = BTreeMap::new();
        for pod in self.local.iter().filter_map(|key| self.pods.get(key)) {
            for address in pod.addresses_of(version) {
                let tenant = tenants.entry(address).or_insert(pod);
                if tenant.terminating {
                    *tenant = pod;
                }
            }
        }
        tenants
    }
}
