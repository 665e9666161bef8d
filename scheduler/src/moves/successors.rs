//! The pods that would replace those of a group on another node.

use std::sync::Arc;

use keelson_client::Client;
use keelson_process::BoxError;

use super::plan::Group;
use crate::cluster::{Pod, PodInfo};
use crate::profile::Profiles;

/// Replaces the group's pods by whole ones without a node.
pub async fn read(client: &Client, profiles: &Profiles, group: &mut Group) -> Result<(), BoxError> {
    for pod in &mut group.pods {
        // The cache drops a pod's constraints once it has a node.
        let stored = client.dynamic(&Pod::resource(), &pod.key.namespace).get(&pod.key.name).await?;
        let mut whole: Pod = serde_json::from_str(&stored.to_string())?;
        whole.spec.node_name = None;
        let successor = PodInfo::new(Arc::new(whole));
        *pod = Arc::new(match profiles.get(successor.scheduler_name()) {
            Some(profile) => successor.under(profile),
            None => successor,
        });
    }
    Ok(())
}
