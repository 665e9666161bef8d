//! The resource-claim controller: generates the ResourceClaims of pods from templates, and frees
//! the devices of pods that are done. The scheduler allocates them.

mod claims;
mod plan;
mod pods;

use std::sync::Arc;

use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::framework::{Context, Entry, entry, follow, informers};
use crate::objects::{Pod, meta};

const WORKERS: usize = 5;

pub const ENTRY: Entry = Entry {
    name: "resourceclaim-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let pods: Informer<Pod> = context.informer();
    let claims: Informer<ResourceClaim> = context.informer();
    let templates: Informer<ResourceClaimTemplate> =
        context.own_informer(InformerOptions::default());
    tokio::join!(pods.synced(), claims.synced(), templates.synced());
    let (client, pod_queue, claim_queue) = (&context.client, context.queue(), context.queue());
    let of_pods = pods::Generator {
        client: client.clone(),
        events: context.events("resource_claim"),
        pods: pods.clone(),
        claims: claims.clone(),
        templates: templates.clone(),
    };
    let of_claims = claims::Collector {
        client: client.clone(),
        pods: pods.clone(),
        claims: claims.clone(),
    };
    context.start_workers(ENTRY.name, WORKERS, &pod_queue, Arc::new(of_pods));
    context.start_workers(ENTRY.name, WORKERS, &claim_queue, Arc::new(of_claims));
    context.spawn_vital(
        ENTRY.name,
        follow::objects(claims.clone(), claim_queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        follow_pods(pods.clone(), claims.clone(), pod_queue.clone(), claim_queue),
    );
    context.spawn_vital(
        ENTRY.name,
        follow_sources(
            claims,
            informers::RESOURCE_CLAIM,
            pods.clone(),
            pod_queue.clone(),
        ),
    );
    context.spawn_vital(
        ENTRY.name,
        follow_sources(
            templates,
            informers::RESOURCE_CLAIM_TEMPLATE,
            pods,
            pod_queue,
        ),
    );
}

async fn follow_pods(
    pods: Informer<Pod>,
    claims: Informer<ResourceClaim>,
    pod_queue: WorkQueue<ObjectKey>,
    claim_queue: WorkQueue<ObjectKey>,
) {
    let add = |pod: &Arc<Pod>| {
        if !pod.claim_entries().is_empty() {
            pod_queue.add(pod.key());
        }
    };
    let release = |pod: &Pod| {
        pod.claim_names().for_each(|name| {
            claim_queue.add(ObjectKey::new(meta::namespace(&pod.metadata), &name))
        });
    };
    let mut changes = pods
        .subscribe_to(|pod| !pod.claim_entries().is_empty() || pod.claim_names().next().is_some());
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { old, new } => {
                old.iter()
                    .filter(|old| old.uid() != new.uid())
                    .for_each(|old| release(old));
                if plan::is_done(&new) {
                    release(&new)
                } else {
                    add(&new)
                }
            }
            Event::Deleted(pod) => release(&pod),
            Event::Resync => {
                pods.store().values().for_each(add);
                follow::all(&claims, &claim_queue);
            }
        }
    }
}

/// Queues the pods that name a claim or a template that has changed.
async fn follow_sources<K: Cached>(
    sources: Informer<K>,
    index: &'static str,
    pods: Informer<Pod>,
    queue: WorkQueue<ObjectKey>,
) {
    let add = |source: &Arc<K>| {
        pods.by_index(index, &source.key().to_string())
            .iter()
            .for_each(|pod| queue.add(pod.key()))
    };
    let mut changes = sources.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { new: source, .. } | Event::Deleted(source) => add(&source),
            Event::Resync => sources.store().values().for_each(add),
        }
    }
}
