//! A volume stays as long as a claim has it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey};
use keelson_volumes::storage::VOLUME_PROTECTION;

use super::{Step, patch, plan};
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;

pub const ENTRY: Entry = Entry {
    name: "persistentvolume-protection-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let volumes: Informer<PersistentVolume> = context.informer();
    volumes.synced().await;
    let controller = Arc::new(Volumes {
        client: context.client.clone(),
        volumes: volumes.clone(),
    });
    context.start_workers(ENTRY.name, 1, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(volumes, queue));
}

struct Volumes {
    client: Client,
    volumes: Informer<PersistentVolume>,
}

impl Reconciler for Volumes {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(volume) = self.volumes.get_key(key) else {
            return Ok(None);
        };
        let is_bound = volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            == Some("Bound");
        let is_held = match plan(&volume.metadata, VOLUME_PROTECTION) {
            Step::Protect => true,
            Step::Evaluate if !is_bound => false,
            _ => return Ok(None),
        };
        let patch = patch(&volume.metadata, VOLUME_PROTECTION, is_held);
        self.client
            .all::<PersistentVolume>()
            .patch(meta::name(&volume.metadata), &patch)
            .await?;
        Ok(None)
    }
}
