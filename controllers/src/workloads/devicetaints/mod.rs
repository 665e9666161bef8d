//! The device taint eviction controller (KEP-5055): deletes the pods that use a device with a
//! NoExecute taint, whether the taint is in a ResourceSlice or in a DeviceTaintRule.
//!
//! A toleration counts from the taint's `timeAdded`, so a restart of the controller neither hastens
//! nor delays an eviction.

mod evictor;
mod plan;
mod status;
mod view;

use std::sync::Arc;

use k8s_openapi::api::resource::v1::{Device, ResourceClaim, ResourceSlice};
use keelson_client::informer::{Event, InformerOptions};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use crate::framework::{Context, Entry, entry, follow};
use crate::objects::Pod;
use view::{View, consumer_keys};

const NAME: &str = "device-taint-eviction-controller";
const WORKERS: usize = 4;

pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let of_slices = InformerOptions::default()
        .index(view::POOL, view::pool_of)
        .transform(keep_only_taints);
    let view = Arc::new(View {
        pods: context.informer(),
        claims: context.informer(),
        slices: context.own_informer(of_slices),
        rules: context.own_informer(InformerOptions::default()),
        evicted: Default::default(),
    });
    tokio::join!(
        view.pods.synced(),
        view.claims.synced(),
        view.slices.synced(),
        view.rules.synced()
    );
    let (pod_queue, rule_queue) = (context.queue(), context.queue());
    let evictor = evictor::Evictor {
        client: context.client.clone(),
        events: context.events(NAME),
        view: view.clone(),
        rule_queue: rule_queue.clone(),
        waiting: Default::default(),
    };
    let reporter = status::Reporter {
        client: context.client.clone(),
        view: view.clone(),
    };
    context.start_workers(NAME, WORKERS, &pod_queue, Arc::new(evictor));
    context.start_workers(NAME, 1, &rule_queue, Arc::new(reporter));
    context.spawn_vital(NAME, async move {
        let has_claims = |pod: &Pod| pod.claim_names().next().is_some();
        tokio::select! {
            () = follow::present(&view.pods, has_claims, |pod| pod_queue.add(pod.key())) => {}
            () = follow::present(&view.claims, |_| true, |claim| queue_consumers(claim, &pod_queue)) => {}
            () = follow_slices(&view, &pod_queue) => {}
            () = follow_rules(&view, &pod_queue, &rule_queue) => {}
        }
    });
}

/// Attributes and capacities are most of a slice.
fn keep_only_taints(slice: &mut ResourceSlice) {
    slice.spec.shared_counters = None;
    for device in slice.spec.devices.iter_mut().flatten() {
        *device = Device {
            name: std::mem::take(&mut device.name),
            taints: device.taints.take(),
            ..Device::default()
        };
    }
}

fn queue_consumers(claim: &ResourceClaim, queue: &WorkQueue<ObjectKey>) {
    consumer_keys(claim).for_each(|pod| queue.add(pod));
}

async fn follow_slices(view: &View, pod_queue: &WorkQueue<ObjectKey>) {
    let is_tainted = |slice: &ResourceSlice| {
        slice
            .spec
            .devices
            .iter()
            .flatten()
            .any(|device| device.taints.is_some())
    };
    let mut changes = view.slices.subscribe_to(is_tainted);
    while changes.batch().await.is_some() {
        view.claims
            .store()
            .values()
            .for_each(|claim| queue_consumers(claim, pod_queue));
    }
}

async fn follow_rules(
    view: &View,
    pod_queue: &WorkQueue<ObjectKey>,
    rule_queue: &WorkQueue<ObjectKey>,
) {
    let mut changes = view.rules.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied {
                old: Some(old),
                new,
            } if (old.uid(), old.metadata.generation) == (new.uid(), new.metadata.generation) => {
                continue;
            }
            Event::Applied { new: rule, .. } | Event::Deleted(rule) => rule_queue.add(rule.key()),
            Event::Resync => follow::all(&view.rules, rule_queue),
        }
        view.claims
            .store()
            .values()
            .for_each(|claim| queue_consumers(claim, pod_queue));
    }
}
