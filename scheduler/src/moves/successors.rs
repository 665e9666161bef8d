//! The pods that would replace those of a group on another node.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use keelson_client::{Client, ObjectKey};
use keelson_process::BoxError;
use serde_json::Value;

use super::images;
use super::plan::Group;
use crate::cluster::{Devices, Pod, PodInfo};
use crate::profile::Profiles;

/// A cache of complete pods, which reads a pod from the API server only when it has changed.
#[derive(Default)]
pub struct Successors(HashMap<ObjectKey, (Weak<Pod>, Arc<Value>)>);

impl Successors {
    /// Replaces the group's pods by complete ones without a node, and records what only the stored
    /// pods show: whether they are pending, and which images cannot be pulled.
    pub async fn replace(
        &mut self,
        client: &Client,
        profiles: &Profiles,
        devices: &Devices,
        group: &mut Group,
    ) -> Result<(), BoxError> {
        self.0.retain(|_, (cached, _)| cached.strong_count() > 0);
        let mut all = Vec::new();
        for pod in &group.pods {
            all.push(self.read(client, pod).await?);
        }
        group.is_pending = all
            .iter()
            .all(|stored| stored["status"]["phase"] == "Pending");
        for (pod, stored) in group.pods.iter_mut().zip(all) {
            group
                .unpullable
                .extend(images::unpullable(&stored, group.is_pending));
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

    /// Returns the complete pod. The scheduler's cache will not do, since it drops a pod's
    /// constraints once the pod has a node.
    async fn read(&mut self, client: &Client, pod: &PodInfo) -> Result<Arc<Value>, BoxError> {
        let cached = Arc::downgrade(&pod.pod);
        if let Some((_, whole)) = self
            .0
            .get(&pod.key)
            .filter(|(known, _)| known.ptr_eq(&cached))
        {
            return Ok(whole.clone());
        }
        let whole = Arc::new(
            client
                .dynamic(&Pod::resource(), &pod.key.namespace)
                .get(&pod.key.name)
                .await?,
        );
        self.0.insert(pod.key.clone(), (cached, whole.clone()));
        Ok(whole)
    }
}
