//! What an autonomous node uses in place of requests while it is [offline](keelson_client::offline). Its watches need nothing of this.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::api::node::v1::RuntimeClass;
use keelson_client::informer::Informer;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::provision;

pub struct Autonomy {
    pub runtime_classes: Informer<RuntimeClass>,
    /// These are the volumes that were provisioned on this node.
    pub volumes: Informer<PersistentVolume>,
}

impl Autonomy {
    pub fn runtime_handler(&self, class: &str) -> Result<String, String> {
        let found = self.runtime_classes.get("", class).map(|class| class.handler.clone());
        found.ok_or_else(|| format!("the offline cache has no RuntimeClass {class:?}"))
    }

    /// The watch is newer than the response that a pod has saved, which may still ask for an empty directory.
    pub fn own_volume(&self, name: &str) -> Result<PersistentVolume, String> {
        let found = self.volumes.get("", name).filter(|volume| provision::annotation(volume) != Some("true"));
        found.as_deref().cloned().ok_or_else(|| format!("the offline cache does not have PV {name:?} on this node"))
    }
}

/// Returns the addresses by which the site's Services and NetworkPolicies know the pod. Offline, it must get these: nobody would learn
/// of a new address, and that might be another pod's.
pub fn published_addresses(pod: &Pod) -> Result<Vec<IpAddr>, &'static str> {
    if spec::is_host_network(pod) || spec::is_static(pod) {
        return Ok(Vec::new());
    }
    let published = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
    let addresses = Vec::from_iter(published.filter_map(|address| address.ip.parse().ok()));
    if addresses.is_empty() { Err("the pod gets its first address when a server responds") } else { Ok(addresses) }
}
