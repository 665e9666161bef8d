//! For a pod: generates its claims and names them in its status. One that came to its node without
//! the scheduler also gets the claims reserved that are allocated already.

use std::time::Duration;

use k8s_openapi::api::core::v1::PodResourceClaim;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::resource_claims::{Reference, is_reserved_for};
use keelson_client::{Cached, Client, ObjectKey, Patch, reference};
use serde_json::json;

use super::plan;
use crate::framework::{Error, Reconciler};
use crate::objects::{Pod, pods};

pub struct Generator {
    pub client: Client,
    pub events: EventRecorder,
    pub pods: Informer<Pod>,
    pub claims: Informer<ResourceClaim>,
    pub templates: Informer<ResourceClaimTemplate>,
}

impl Reconciler for Generator {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(pod) = self.pods.get_key(key).filter(|pod| pods::is_active(pod)) else {
            return Ok(None);
        };
        let mut statuses = Vec::new();
        for (entry, known) in pod.claim_references() {
            let name = match &known {
                Reference::Pending => plan::generated_name(&pod, &entry.name),
                Reference::Generated(name) => name.clone(),
                Reference::Named(_) | Reference::NotNeeded => continue,
            };
            self.generate(&pod, entry, &name)
                .await
                .inspect_err(|error| {
                    let message = format!("PodResourceClaim {}: {error}", entry.name);
                    self.events.warning(
                        &reference(pod.as_ref()),
                        "FailedResourceClaimCreation",
                        message,
                    );
                })?;
            if known == Reference::Pending {
                statuses.push(json!({"name": entry.name, "resourceClaimName": name}));
            }
        }
        if !statuses.is_empty() {
            let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"resourceClaimStatuses": statuses}});
            self.client
                .namespaced::<Pod>(&key.namespace)
                .patch_status(&key.name, &Patch::Strategic(patch))
                .await?;
        }
        if !pods::node_name(&pod).is_empty() {
            self.reserve(&pod).await?;
        }
        Ok(None)
    }
}

impl Generator {
    async fn generate(&self, pod: &Pod, entry: &PodResourceClaim, name: &str) -> Result<(), Error> {
        let key = pod.key();
        let check = |claim: &ResourceClaim| {
            Reference::Generated(name.to_owned())
                .check_owner(claim, &key.name, pod.uid())
                .map_err(Error::Again)
        };
        if let Some(claim) = self.claims.get(&key.namespace, name) {
            return check(&claim);
        }
        let template_name = entry
            .resource_claim_template_name
            .as_deref()
            .unwrap_or_default();
        let missing = || {
            Error::Again(format!(
                "resource claim template {template_name:?}: not found"
            ))
        };
        let template = self
            .templates
            .get(&key.namespace, template_name)
            .ok_or_else(missing)?;
        let api = self.client.namespaced::<ResourceClaim>(&key.namespace);
        match api
            .create(&plan::generated(pod, &entry.name, name, &template))
            .await
        {
            Err(error) if error.is_already_exists() => check(&api.get(name).await?),
            created => Ok(created.map(drop)?),
        }
    }

    async fn reserve(&self, pod: &Pod) -> Result<(), Error> {
        let key = pod.key();
        for (_, known) in pod.claim_references() {
            let Some(claim) = known
                .name()
                .and_then(|name| self.claims.get(&key.namespace, name))
            else {
                continue;
            };
            let is_allocated = claim
                .status
                .as_ref()
                .is_some_and(|status| status.allocation.is_some());
            if is_allocated
                && claim.metadata.deletion_timestamp.is_none()
                && !is_reserved_for(&claim, pod.uid())
            {
                let consumer = json!({"resource": "pods", "name": &*key.name, "uid": pod.uid()});
                let metadata = json!({"resourceVersion": claim.resource_version()});
                let patch = Patch::Strategic(
                    json!({"metadata": metadata, "status": {"reservedFor": [consumer]}}),
                );
                self.client
                    .namespaced::<ResourceClaim>(&key.namespace)
                    .patch_status(&claim.key().name, &patch)
                    .await?;
            }
        }
        Ok(())
    }
}
