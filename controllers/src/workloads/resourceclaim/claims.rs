//! For a claim: removes the reservations of pods that are done, frees its devices after the last,
//! and deletes it if it was generated for such a pod. Each write depends on the version that was
//! read, so none undoes what the scheduler has written meanwhile.

use std::time::Duration;

use k8s_openapi::api::resource::v1::ResourceClaim;
use keelson_client::informer::Informer;
use keelson_client::resource_claims::{FINALIZER, consumers};
use keelson_client::{Cached, Client, DeleteOptions, ObjectKey, Patch};
use serde_json::json;

use super::plan::{self, Release};
use crate::framework::{Error, Reconciler};
use crate::objects::{Pod, meta};

/// The cache may never show a pod that is deleted before it has caught up.
const UNCACHED_POD_RETRY: Duration = Duration::from_secs(1);

pub struct Collector {
    pub client: Client,
    pub pods: Informer<Pod>,
    pub claims: Informer<ResourceClaim>,
}

impl Reconciler for Collector {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(claim) = self.claims.get_key(key) else {
            return Ok(None);
        };
        let cached = |name: &str, uid: &str| {
            self.pods
                .get(&key.namespace, name)
                .filter(|pod| pod.uid() == uid)
        };
        let (mut done, mut again) = (Vec::new(), None);
        for consumer in consumers(&claim)
            .iter()
            .filter(|consumer| plan::is_pod(consumer))
        {
            let is_done = match cached(&consumer.name, &consumer.uid) {
                Some(pod) => plan::is_done(&pod),
                None => {
                    let live = self
                        .client
                        .namespaced::<Pod>(&key.namespace)
                        .find(&consumer.name)
                        .await?;
                    let is_gone = live.is_none_or(|pod| pod.uid() != consumer.uid);
                    again = again.or((!is_gone).then_some(UNCACHED_POD_RETRY));
                    is_gone
                }
            };
            done.extend(is_done.then_some(consumer.uid.as_str()));
        }

        let api = self.client.namespaced::<ResourceClaim>(&key.namespace);
        let of_status = |status| {
            Patch::Merge(
                json!({"metadata": {"resourceVersion": claim.resource_version()}, "status": status}),
            )
        };
        match plan::release(&claim, &done) {
            Release::Reservations(remaining) => {
                api.patch_status(&key.name, &of_status(json!({"reservedFor": remaining})))
                    .await?;
            }
            Release::Everything => {
                let freed = api
                    .patch_status(
                        &key.name,
                        &of_status(json!({"reservedFor": null, "allocation": null})),
                    )
                    .await?;
                let finalizers: Vec<_> = freed
                    .metadata
                    .finalizers
                    .iter()
                    .flatten()
                    .filter(|one| *one != FINALIZER)
                    .collect();
                let metadata =
                    json!({"resourceVersion": freed.resource_version(), "finalizers": finalizers});
                api.patch(&key.name, &Patch::Merge(json!({"metadata": metadata})))
                    .await?;
            }
            // The claim of a pod that is gone is the garbage collector's.
            Release::Nothing
                if consumers(&claim).is_empty() && claim.metadata.deletion_timestamp.is_none() =>
            {
                let owner = meta::controller_of(&claim.metadata)
                    .and_then(|owner| cached(&owner.name, &owner.uid));
                if owner.is_some_and(|pod| plan::is_done(&pod)) {
                    api.delete(&key.name, &DeleteOptions::of_uid(claim.uid()))
                        .await?;
                }
            }
            Release::Nothing => {}
        }
        Ok(again)
    }
}
