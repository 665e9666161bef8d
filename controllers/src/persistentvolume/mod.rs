//! The persistent-volume controller: brings claims and volumes together, and lets go of volumes whose claim is gone.
//!
//! The planners (`claims`, `volumes`) say what is next, `writes` what changes by it. Claims and volumes are worked on one
//! after the other, as upstream does it: two at once would only find that the other had taken the same volume.

mod claims;
mod handlers;
mod reconcile;
mod volumes;
mod writes;

use std::sync::Arc;

use keelson_client::workqueue::WorkQueue;

use crate::context::Context;
use crate::entry::{self, Entry};
use reconcile::Binder;

pub const ENTRY: Entry = Entry {
    name: "persistentvolume-binder-controller",
    prepare: |_| entry::ready(|context| async move { start(&context).await }),
};

async fn start(context: &Context) {
    let queue = WorkQueue::new();
    let (claims, volumes, classes) = (context.informer(), context.informer(), context.informer());
    let binder = Arc::new(Binder::new(context, &queue));
    claims.synced().await;
    volumes.synced().await;
    classes.synced().await;
    context.informer::<crate::slim::Pod>().synced().await;
    context.start_workers(ENTRY.name, 1, &queue, binder);
    context.spawn_vital(ENTRY.name, handlers::follow_claims(claims.clone(), volumes.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, handlers::follow_volumes(volumes, claims.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, handlers::follow_classes(classes, claims, queue));
}
