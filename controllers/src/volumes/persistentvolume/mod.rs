//! The persistent-volume controller: brings claims and volumes together, and lets go of volumes
//! whose claim is gone.
//!
//! The planners (`claims`, `volumes`) say what is next, `writes` what changes by it. Claims and
//! volumes are worked on one after the other, as upstream does it: two at once would only find that
//! the other had taken the same volume.

mod claims;
mod handlers;
mod reconcile;
mod volumes;
mod writes;

use std::sync::Arc;

use keelson_client::workqueue::WorkQueue;

use crate::framework::{Context, Entry, entry};
use reconcile::Binder;

pub const ENTRY: Entry = Entry {
    name: "persistentvolume-binder-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let (claims, volumes, classes) = (context.informer(), context.informer(), context.informer());
    let binder = Arc::new(Binder::new(&context, &queue));
    tokio::join!(claims.synced(), volumes.synced(), classes.synced());
    context.informer::<crate::objects::Pod>().synced().await;
    context.start_workers(ENTRY.name, 1, &queue, binder);
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_claims(claims.clone(), volumes.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        handlers::follow_volumes(volumes, claims.clone(), queue.clone()),
    );
    context.spawn_vital(ENTRY.name, handlers::follow_classes(classes, claims, queue));
}
