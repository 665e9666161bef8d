//! The ephemeral-volume controller: a pod that brings the template of a claim gets the claim, which
//! goes with it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::informer::{Event, Informer};
use keelson_client::storage::ephemeral_claim;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, ObjectKey};

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::CLAIM;
use crate::objects::{Pod, meta, ownership};

const WORKERS: usize = 5;

pub const ENTRY: Entry = Entry {
    name: "ephemeral-volume-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let (pods, claims): (Informer<Pod>, Informer<PersistentVolumeClaim>) =
        (context.informer(), context.informer());
    tokio::join!(pods.synced(), claims.synced());
    let controller = Arc::new(Volumes {
        client: context.client.clone(),
        pods: pods.clone(),
        claims: claims.clone(),
    });
    context.start_workers(ENTRY.name, WORKERS, &queue, controller);
    context.spawn_vital(ENTRY.name, follow_pods(pods.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, follow_claims(claims, pods, queue));
}

/// The claims that are to be there for the pod.
fn claims(pod: &Pod) -> Vec<PersistentVolumeClaim> {
    if pod.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    let templates = volumes.filter_map(|volume| {
        Some((
            &volume.name,
            volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?,
        ))
    });
    let claims = templates.map(|(volume, template)| {
        let of_template = template.metadata.clone().unwrap_or_default();
        PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(ephemeral_claim(meta::name(&pod.metadata), volume)),
                namespace: pod.metadata.namespace.clone(),
                labels: of_template.labels,
                annotations: of_template.annotations,
                owner_references: Some(vec![ownership::controller_reference(
                    &pod.metadata,
                    "v1",
                    "Pod",
                )]),
                ..Default::default()
            },
            spec: Some(template.spec.clone()),
            status: None,
        }
    });
    claims.collect()
}

async fn follow_pods(pods: Informer<Pod>, queue: WorkQueue<ObjectKey>) {
    follow::present(
        &pods,
        |pod| !claims(pod).is_empty(),
        |pod| queue.add(pod.key()),
    )
    .await;
}

/// A claim that went while its pod is there is made anew.
async fn follow_claims(
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<Pod>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = claims.subscribe();
    while let Some(event) = changes.next().await {
        if let Event::Deleted(claim) = event {
            pods.by_index(CLAIM, &meta::key(&claim.metadata))
                .iter()
                .for_each(|pod| queue.add(pod.key()));
        }
    }
}

struct Volumes {
    client: Client,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
}

impl Reconciler for Volumes {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(pod) = self.pods.get_key(key) else {
            return Ok(None);
        };
        for claim in claims(&pod) {
            let name = meta::name(&claim.metadata);
            match self.claims.get(&key.namespace, name) {
                Some(present)
                    if meta::controller_of(&present.metadata)
                        .is_some_and(|owner| owner.uid == pod.uid()) => {}
                Some(_) => {
                    let why = format!(
                        "PVC {}/{name} was not created for pod {key} (pod is not owner)",
                        key.namespace
                    );
                    return Err(Error::Again(why));
                }
                None => match self
                    .client
                    .namespaced::<PersistentVolumeClaim>(&key.namespace)
                    .create(&claim)
                    .await
                {
                    // The cache is behind, and will say whose it is.
                    Err(error) if error.is_already_exists() => {}
                    outcome => drop(outcome?),
                },
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_owns_the_claims_that_it_brings() {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "1"}, "spec": {"containers": [], "volumes": [
            {"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}}, {"name": "tmp", "emptyDir": {}}]}});
        let mut pod: Pod = serde_json::from_value(pod).expect("a pod");
        let made = claims(&pod);
        assert_eq!(made.len(), 1);
        assert_eq!(meta::key(&made[0].metadata), "n/p-scratch");
        assert_eq!(
            meta::controller_of(&made[0].metadata).map(|owner| owner.uid.as_str()),
            Some("1")
        );
        pod.metadata.deletion_timestamp = Some(meta::time(jiff::Timestamp::UNIX_EPOCH));
        assert!(claims(&pod).is_empty());
    }
}
