//! The attach/detach controller: a VolumeAttachment for each node on which pods need a volume of a
//! CSI driver.
//!
//! The driver's attacher does the work. A volume for one node is never attached to two, and none is
//! taken from a healthy node that says that it is in use. PersistentVolumes with the same driver
//! and handle are one disk.

mod handlers;
mod plan;
mod reconcile;

use std::sync::Arc;

use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use keelson_client::informer::InformerOptions;
use keelson_client::workqueue::WorkQueue;

use crate::framework::{Context, Entry, Shared, entry};
use reconcile::{Attachments, NODE, VOLUME};

const WORKERS: usize = 4;

pub const ENTRY: Entry = Entry {
    name: "persistentvolume-attach-detach-controller",
    prepare: |_| entry::ready(start),
};

impl Shared for CSIDriver {}

impl Shared for VolumeAttachment {
    fn options() -> InformerOptions<Self> {
        InformerOptions::<Self>::default()
            .index(VOLUME, |attachment| {
                attachment
                    .spec
                    .source
                    .persistent_volume_name
                    .iter()
                    .cloned()
                    .collect()
            })
            .index(NODE, |attachment| vec![attachment.spec.node_name.clone()])
    }
}

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let controller = Arc::new(Attachments::synced(&context).await);
    context.start_workers(ENTRY.name, WORKERS, &queue, controller.clone());
    context.spawn_vital(ENTRY.name, handlers::follow(controller, queue));
}
