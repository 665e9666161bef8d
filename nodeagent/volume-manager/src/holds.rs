//! Tells users when a volume of this node turns out to be outdated, and has pods try again when a
//! volume no longer holds them back.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::state_of;
use keelson_volumes::State;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;

use super::copiers::retry_mounts;
use super::directories::subject;

/// Runs until the future is dropped.
pub async fn run(context: &Context, pods: &Directory, volumes: &Informer<PersistentVolume>) {
    let (mut changes, mut held) = (volumes.subscribe(), BTreeMap::new());
    while volumes.synced().await {
        let before = std::mem::take(&mut held);
        for object in Vec::from_iter(volumes.store().values().cloned()) {
            let volume = state_of(&object);
            let Some(hold) = volume.hold() else { continue };
            // A volume that has left follows its data by itself.
            if hold == State::Outdated
                && before.get(&volume.name) != Some(&hold)
                && volume.moves.left_for().is_none()
            {
                let message = format!("No new pod gets the volume, which is {hold}");
                context
                    .recorder
                    .warning(&subject(&object), "VolumeOutdated", message);
            }
            held.insert(volume.name, hold);
        }
        if before.keys().any(|name| !held.contains_key(name)) {
            retry_mounts(context, pods).await;
        }
        if changes.batch().await.is_none() {
            return;
        }
    }
}
