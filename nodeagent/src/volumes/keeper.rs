//! Removes the directories of this node whose volumes were deleted, and says so to the API server.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Patch, reference};
use keelson_objects::storage::directories::{FINALIZER, NODE};
use keelson_process::BoxError;
use serde_json::json;

use super::directories::Directories;
use crate::context::Context;

/// What could not be removed, or was in use, is looked at again after this.
const AGAIN: Duration = Duration::from_secs(5);

/// Runs until the process stops.
pub async fn run(context: Context, directories: Directories) -> Result<(), BoxError> {
    let own = InformerOptions::default().labels(format!("{NODE}={}", context.node.name));
    let volumes = Informer::<PersistentVolume>::start(&context.client, own, &context.process.shutdown);
    let mut changes = volumes.subscribe();
    let mut told = BTreeSet::new();
    loop {
        let mut is_done = true;
        for volume in volumes.store().values().filter(|volume| directories.is_condemned(volume)) {
            let name = volume.metadata.name.clone().unwrap_or_default();
            match remove(&context, &directories, volume).await {
                Ok(true) => drop(told.remove(&name)),
                Ok(false) => is_done = false,
                Err(why) => {
                    is_done = false;
                    tracing::warn!(volume = name, error = why, "cannot remove a volume's directory, trying again");
                    if told.insert(name) {
                        context.recorder.warning(&reference(volume.as_ref()), "VolumeFailedDelete", why);
                    }
                }
            }
        }
        let again = async {
            match is_done {
                true => std::future::pending().await,
                false => tokio::time::sleep(AGAIN).await,
            }
        };
        tokio::select! {
            batch = changes.batch() => if batch.is_none() { return Ok(()) },
            () = again => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

/// False while a pod still has the directory.
async fn remove(context: &Context, directories: &Directories, volume: &PersistentVolume) -> Result<bool, String> {
    let (removing, doomed) = (directories.clone(), volume.clone());
    let removed = crate::untrusted::blocking(move || removing.remove(&doomed)).await;
    let removed = removed.map_err(|error| error.to_string())?;
    if !removed.map_err(|failure| failure.to_string())? {
        return Ok(false);
    }
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let others = volume.metadata.finalizers.iter().flatten().filter(|finalizer| *finalizer != FINALIZER);
    let metadata =
        json!({"resourceVersion": volume.metadata.resource_version, "finalizers": others.collect::<Vec<_>>()});
    let patch = Patch::Merge(json!({"metadata": metadata}));
    match context.client.all::<PersistentVolume>().patch(name, &patch).await {
        Err(error) if error.is_not_found() => Ok(true),
        // A newer version is on its way here.
        Err(error) if error.is_conflict() => Ok(false),
        Err(error) => Err(error.to_string()),
        Ok(_) => {
            tracing::info!(volume = name, "removed the directory of a deleted volume");
            Ok(true)
        }
    }
}
