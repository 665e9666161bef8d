//! Turns the image that a failover has left on this node into the snapshot that the controller has
//! created for it.

use std::sync::Arc;
use std::time::Duration;

use keelson_client::local_volumes::node_of;
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_process::BoxError;
use keelson_volumes::annotation;
use keelson_volumes::primary::must_set_aside;
use keelson_volumes::standby::{SET_ASIDE, SetAside};
use keelson_volumes::storage::sized::FILE_SYSTEM;
use keelson_volumes::storage::{PROVISIONED_BY, directories};
use nodeagent_resources::volumes::standbys::fetch;
use nodeagent_volumes::standby::{Copies, set_aside};
use serde_json::json;

use super::shared::Shared;
use crate::users::fence_if_unused;

const POLL: Duration = Duration::from_millis(500);
/// How often the volume is checked for pods. A node that has just returned needs a moment to remove
/// its old pods.
const MAX_POLLS: usize = 120;

/// Sets an image aside if the content has a [`SetAside`] order. Does nothing for any other content,
/// or if that was done before.
pub async fn if_ordered(shared: &Shared, content: &VolumeSnapshotContent) -> Result<(), BoxError> {
    let order = annotation::<SetAside>(&content.metadata.annotations, SET_ASIDE);
    let Some((order, id)) = order.zip(content.id()) else {
        return Ok(());
    };
    // The PersistentVolume may be gone, and the pods' links are found by its name and its kind
    // alone.
    let metadata =
        json!({"name": order.volume, "annotations": {PROVISIONED_BY: directories::PROVISIONER}});
    let outline =
        json!({"metadata": metadata, "spec": {"local": {"path": "", "fsType": FILE_SYSTEM}}});
    let (context, outline) = (
        &shared.context,
        Arc::new(keelson_client::codecs::from_value(outline)?),
    );
    for _ in 0..MAX_POLLS {
        let holding = shared
            .on_disk(&order.volume, |images, name| Copies(images).holding(name))
            .await?;
        let volume = fetch(&context.client, &order.volume)
            .await?
            .unwrap_or_default();
        let is_primary = node_of(&volume) == Some(&context.node.name);
        if !holding
            .image_generation
            .is_some_and(|generation| must_set_aside(&order, generation, is_primary))
        {
            return Ok(());
        }
        if let Some(fence) = fence_if_unused(context, &shared.pods, &outline).await? {
            let outcome = shared
                .on_disk(id, move |images, id| {
                    (set_aside(images, &order, id), fence).0
                })
                .await;
            context.provision.standbys.changed.notify_one();
            return outcome;
        }
        tokio::time::sleep(POLL).await;
    }
    Err("a pod on the node still has the volume".into())
}
