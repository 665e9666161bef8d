//! The part of Ingress and Gateway API that is done once for the cluster: status, events and
//! certificates by ACME. It also gives the nodes' gateways the Secrets that are in use, which they
//! may not read themselves.
//!
//! What one object gets depends on all others, so there is one key, and each round plans everything
//! and writes what differs.

mod acme;
mod bodies;
mod class_addresses;
mod conditions;
mod policies;
mod problems;
mod published;
mod reconcile;
mod reservations;
mod secrets;
mod services;
mod status;
mod view;
mod writes;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Event, Informer};
use keelson_client::{Cached, ObjectKey};
use keelson_routing::sources::Watcher;

use crate::framework::{Context, Entry, entry};
use reconcile::Controller;

pub const ENTRY: Entry = Entry {
    name: "gateway-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let (queue, is_active) = (context.queue(), Arc::new(AtomicBool::new(false)));
    let woken = queue.clone();
    let wake = Arc::new(move || woken.add(ObjectKey::cluster("routes")));
    let watcher = Watcher {
        client: context.client.clone(),
        shutdown: context.shutdown.clone(),
        wake,
    };
    let (nodes, services, slices) = (
        context.informer::<Node>(),
        context.informer::<Service>(),
        context.informer::<EndpointSlice>(),
    );
    tokio::join!(nodes.synced(), services.synced(), slices.synced());
    let controller = Controller::new(&context, watcher.clone(), is_active.clone());
    context.start_workers(ENTRY.name, 1, &queue, Arc::new(controller));

    let wake = move || {
        if is_active.load(SeqCst) {
            (watcher.wake)();
        }
    };
    let offer = |node: Option<&Node>| node.and_then(view::Offer::of);
    context.spawn_vital(
        ENTRY.name,
        follow(nodes, wake.clone(), move |old, new| {
            offer(old) != offer(new)
        }),
    );
    let matters = |old: Option<&Service>, new: Option<&Service>| {
        let [before, after] =
            [old, new].map(|service| service.map(|it| (&it.spec, &it.metadata.annotations)));
        before != after || old.is_some_and(|it| published::is_ours(&it.metadata))
    };
    context.spawn_vital(ENTRY.name, follow(services, wake.clone(), matters));
    let is_ours = |old: Option<&EndpointSlice>, _: Option<&_>| {
        old.is_some_and(|it| published::is_ours(&it.metadata))
    };
    context.spawn_vital(ENTRY.name, follow(slices, wake, is_ours));
}

async fn follow<K: Cached>(
    informer: Informer<K>,
    wake: impl Fn(),
    matters: impl Fn(Option<&K>, Option<&K>) -> bool,
) {
    let mut changes = informer.subscribe();
    while let Some(event) = changes.next().await {
        let does = match &event {
            Event::Applied { old, new } => matters(old.as_deref(), Some(new)),
            Event::Deleted(last) => matters(Some(last), None),
            Event::Resync => true,
        };
        if does {
            wake();
        }
    }
}
