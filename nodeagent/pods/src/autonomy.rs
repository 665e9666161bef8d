//! What an autonomous node uses in place of requests while it is
//! [offline](keelson_client::offline). Its watches need nothing of this.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::api::node::v1::RuntimeClass;
use keelson_client::informer::Informer;
use keelson_client::offline::Folder;
use nodeagent_images::registries::reference;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::provision;
use nodeagent_runtime::{Error, Image, Runtime};

pub struct Autonomy {
    pub runtime_classes: Informer<RuntimeClass>,
    /// These are the volumes that were provisioned on this node.
    pub volumes: Informer<PersistentVolume>,
}

impl Autonomy {
    pub fn runtime_handler(&self, class: &str) -> Result<String, String> {
        let found = self
            .runtime_classes
            .get("", class)
            .map(|class| class.handler.clone());
        found.ok_or_else(|| format!("the offline cache has no RuntimeClass {class:?}"))
    }

    /// The watch is newer than the response that a pod has saved, which may still ask for an empty
    /// directory.
    pub fn own_volume(&self, name: &str) -> Result<PersistentVolume, String> {
        let found = self
            .volumes
            .get("", name)
            .filter(|volume| provision::annotation(volume) != Some("true"));
        found
            .as_deref()
            .cloned()
            .ok_or_else(|| format!("the offline cache does not have PV {name:?} on this node"))
    }
}

/// The images that a pod's containers and volumes last got. Offline, they get these again: by now
/// the tag may name another image or none, a newer push may not be at the site, and the pull secret
/// may have changed, which only the registry could accept.
pub(crate) struct LastImages<'a> {
    pub runtime: &'a Runtime,
    pub folder: &'a Arc<Folder>,
}

impl LastImages<'_> {
    /// `asked` is the image as the pod names it, and `reference` the name under which the node has
    /// it.
    pub async fn note(
        &self,
        container: &str,
        asked: &str,
        reference: &str,
        image_id: &str,
    ) -> Result<(), Error> {
        self.runtime.keep_image_by_id(reference, image_id).await?;
        let json = serde_json::Value::from(image_id).to_string().into_bytes();
        self.folder
            .save(&["image", container, &reference::familiar(asked)], json)
            .await;
        Ok(())
    }

    /// Returns `None` if the container has not had an image of this name, or the node has lost it.
    pub async fn find(&self, container: &str, asked: &str) -> Option<Image> {
        let image_id: String =
            self.folder
                .recall(&["image", container, &reference::familiar(asked)])?;
        self.runtime.image(&image_id).await.ok().flatten()
    }
}

/// Returns the addresses by which the site's Services and NetworkPolicies know the pod. Offline, it
/// must get these: nobody would learn of a new address, and that might be another pod's.
pub fn published_addresses(pod: &Pod) -> Result<Vec<IpAddr>, &'static str> {
    if spec::is_host_network(pod) || spec::is_static(pod) {
        return Ok(Vec::new());
    }
    let published = pod
        .status
        .iter()
        .flat_map(|status| status.pod_ips.iter().flatten());
    let addresses = Vec::from_iter(published.filter_map(|address| address.ip.parse().ok()));
    if addresses.is_empty() {
        Err("the pod gets its first address when a server responds")
    } else {
        Ok(addresses)
    }
}
