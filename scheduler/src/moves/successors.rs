//! The pods that would replace those of a group on another node.

use std::sync::Arc;

use keelson_client::Client;
use keelson_process::BoxError;

use super::plan::Group;
use crate::cluster::{Devices, Pod, PodInfo};
use crate::profile::Profiles;

/// Replaces the group's pods by whole ones without a node.
pub async fn read(client: &Client, profiles: &Profiles, devices: &Devices, group: &mut Group) -> Result<(), BoxError> {
    for pod in &mut group.pods {
        // The cache drops a pod's constraints once it has a node.
        let stored = client.dynamic(&Pod::resource(), &pod.key.namespace).get(&pod.key.name).await?;
        let mut whole: Pod = serde_json::from_str(&stored.to_string())?;
        whole.spec.node_name = None;
        let mut successor = PodInfo::new(Arc::new(whole));
        successor.is_successor = true;
        *pod = Arc::new(match profiles.get(successor.scheduler_name()) {
            Some(profile) => successor.under(profile).with_classes(devices),
            None => successor,
        });
    }
    Ok(())
}
