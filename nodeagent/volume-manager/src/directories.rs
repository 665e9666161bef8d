//! Follows the volumes that are directories of this node: creates those of new ones, reports those
//! that are gone, and removes those of deleted ones. A directory that no volume names is left
//! alone: the cluster may have been restored from an older backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume};
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::local_volumes::image_mode;
use keelson_client::storage::claim_of;
use keelson_client::{Patch, reference};
use keelson_process::BoxError;
use keelson_volumes::State;
use keelson_volumes::storage::damage::{DATA_LOST, DATA_PRESENT};
use keelson_volumes::storage::directories::{FINALIZER, NODE};
use keelson_volumes::storage::kept::KEEP_DELETED;
use nodeagent_host::machine::pressure::{Readings, Thresholds};
use nodeagent_host::untrusted::blocking_within;
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::directories::Directories;
use nodeagent_resources::volumes::{provision, room};
use serde_json::json;

/// What could not be removed, or was in use, is tried again after this.
const AGAIN: Duration = Duration::from_secs(5);
/// How soon a disk that was unmounted under a running agent is noticed.
const CHECK: Duration = Duration::from_secs(60);
/// Events expire after an hour.
const REPEAT_EVENT: Duration = Duration::from_secs(1800);

/// Starts watching the volumes that are directories of this node.
pub fn watch(context: &Context) -> Informer<PersistentVolume> {
    let own = InformerOptions::default().labels(format!("{NODE}={}", context.node.name));
    Informer::start(&context.client, own, &context.process.shutdown)
}

/// Runs until the process stops.
pub async fn run(
    volumes: Informer<PersistentVolume>,
    context: Context,
    directories: Directories,
    thresholds: Thresholds,
) -> Result<(), BoxError> {
    let mut changes = volumes.subscribe();
    let mut told = BTreeSet::new();
    let mut lost = BTreeMap::new();
    tokio::select! {
        synced = volumes.synced() => if !synced { return Ok(()) },
        () = context.process.shutdown.begun() => return Ok(()),
    }
    loop {
        let all: Vec<_> = volumes.store().values().cloned().collect();
        let mut is_done = check(&context, &directories, &all, &mut lost).await;
        for volume in all.iter().filter(|volume| directories.is_condemned(volume)) {
            let name = volume.metadata.name.clone().unwrap_or_default();
            match remove(&context, &directories, volume).await {
                Ok(true) => drop(told.remove(&name)),
                Ok(false) => is_done = false,
                Err(why) => {
                    is_done = false;
                    tracing::warn!(
                        volume = name,
                        error = why,
                        "cannot remove a volume's directory, trying again"
                    );
                    if told.insert(name) {
                        context.recorder.warning(
                            &reference(volume.as_ref()),
                            "VolumeFailedDelete",
                            why,
                        );
                    }
                }
            }
        }
        let released = room::released(all.iter().filter(|volume| directories.keeps(volume)));
        context.provision.reclaimable.set_count(released.len());
        let again = async {
            match is_done {
                true if all.is_empty() => std::future::pending().await,
                true => tokio::time::sleep(CHECK).await,
                false => tokio::time::sleep(AGAIN).await,
            }
        };
        tokio::select! {
            batch = changes.batch() => if batch.is_none() { return Ok(()) },
            () = again => {}
            never = watch_room(&context, &directories, &thresholds, &released) => match never {},
            () = context.provision.missed.notified() => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

/// Watches the disk for as long as it has a volume that is only kept.
async fn watch_room(
    context: &Context,
    directories: &Directories,
    thresholds: &Thresholds,
    released: &[&PersistentVolume],
) -> ! {
    let Some(oldest) = room::next_to_go(released, jiff::Timestamp::now()) else {
        std::future::pending::<!>().await
    };
    loop {
        let folder = directories.folder();
        let disk = blocking_within("the disk of the volumes", AGAIN, move || {
            Readings::of_disk(&folder)
        })
        .await
        .flatten();
        if disk.is_ok_and(|disk| room::is_short(disk, thresholds)) {
            // Retired copies go first, since a deleted claim is more likely to be missed.
            if crate::retired::give_way(context).await.unwrap_or(false) {
                continue;
            }
            end_period(context, oldest).await;
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// The event comes first, because the change of the volume ends this future.
pub async fn end_period(context: &Context, volume: &PersistentVolume) {
    let message =
        "The data of the deleted claim is erased early, because its disk is short of room";
    context
        .recorder
        .warning(&reference(volume), "ErasedForRoom", message);
    let metadata = json!({"resourceVersion": volume.metadata.resource_version, "annotations": {KEEP_DELETED: "0"}});
    let (name, patch) = (
        volume.metadata.name.as_deref().unwrap_or_default(),
        Patch::Merge(json!({"metadata": metadata})),
    );
    if let Err(error) = context
        .client
        .all::<PersistentVolume>()
        .patch(name, &patch)
        .await
    {
        tracing::warn!(volume = name, %error, "cannot end the period of a kept volume, trying again");
    }
}

/// Returns whether all directories are there. `lost` has those that are not, with the time of their
/// last event.
async fn check(
    context: &Context,
    directories: &Directories,
    volumes: &[std::sync::Arc<PersistentVolume>],
    lost: &mut BTreeMap<String, Instant>,
) -> bool {
    context.provision.listed(volumes.iter().map(AsRef::as_ref));
    let (before, mut is_done) = (std::mem::take(lost), true);
    for volume in volumes
        .iter()
        .filter(|volume| directories.was_provisioned_here(volume) && is_wanted(volume))
    {
        let name = volume.metadata.name.clone().unwrap_or_default();
        let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
        let objects = || {
            [reference(volume.as_ref())]
                .into_iter()
                .chain(claim.clone())
        };
        let reported = before.get(&name).copied();
        let ensured = context
            .provision
            .ensure(&context.client, directories, volume)
            .await;
        if matches!(
            ensured,
            Ok(()) | Err(provision::Error::Lost { .. } | provision::Error::Busy(State::Behind))
        ) && let Err(error) = context
            .provision
            .remember(&context.client, directories, volume)
            .await
        {
            is_done = false;
            tracing::info!(volume = name, %error, "cannot note the lineage of a volume, trying again");
        }
        match ensured {
            Ok(()) if reported.is_some() => {
                let message = format!("The volume has its directory on node {}", context.node.name);
                objects().for_each(|object| {
                    context
                        .recorder
                        .normal(&object, DATA_PRESENT, message.clone())
                });
            }
            Ok(()) => {}
            Err(provision::Error::Restoring(_) | provision::Error::Busy(_)) => {
                lost.extend(reported.map(|at| (name, at)))
            }
            Err(error @ provision::Error::Lost { .. }) => {
                let reported = reported
                    .filter(|at| at.elapsed() < REPEAT_EVENT)
                    .unwrap_or_else(|| {
                        tracing::error!(volume = name, %error, "a volume is lost");
                        objects().for_each(|object| {
                            context
                                .recorder
                                .warning(&object, DATA_LOST, error.to_string())
                        });
                        Instant::now()
                    });
                lost.insert(name, reported);
            }
            Err(error) => {
                is_done = false;
                tracing::warn!(volume = name, %error, "cannot provide a volume's directory, trying again");
                if image_mode(volume).is_some() {
                    context.recorder.warning(
                        &subject(volume),
                        "VolumeUnavailable",
                        error.to_string(),
                    );
                }
                lost.extend(reported.map(|at| (name, at)));
            }
        }
    }
    context
        .runtime
        .damage()
        .set_lost_volumes(lost.keys().cloned().collect());
    is_done && lost.is_empty()
}

/// Returns what an event about the volume refers to: its claim, which its users can see.
pub fn subject(volume: &PersistentVolume) -> ObjectReference {
    claim_of(volume)
        .cloned()
        .unwrap_or_else(|| reference(volume))
}

/// The data of one that no claim has any more may go.
pub fn is_wanted(volume: &PersistentVolume) -> bool {
    match volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
    {
        Some("Bound") => true,
        Some("Released" | "Failed" | "Available") => false,
        _ => volume.metadata.deletion_timestamp.is_none(),
    }
}

/// False while a pod still has the directory, or its removal takes long.
async fn remove(
    context: &Context,
    directories: &Directories,
    volume: &PersistentVolume,
) -> Result<bool, String> {
    let (removing, doomed) = (directories.clone(), volume.clone());
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let removed = match blocking_within(&format!("the removal of {name}"), AGAIN, move || {
        removing.remove(&doomed)
    })
    .await
    {
        // The removal goes on, and the other volumes do not wait for it.
        Err(error) if error.kind() == std::io::ErrorKind::TimedOut => return Ok(false),
        outcome => outcome.map_err(|error| error.to_string())?,
    };
    if !removed.map_err(|failure| failure.to_string())? {
        return Ok(false);
    }
    let others = volume
        .metadata
        .finalizers
        .iter()
        .flatten()
        .filter(|finalizer| *finalizer != FINALIZER);
    let metadata = json!({"resourceVersion": volume.metadata.resource_version, "finalizers": others.collect::<Vec<_>>()});
    let patch = Patch::Merge(json!({"metadata": metadata}));
    match context
        .client
        .all::<PersistentVolume>()
        .patch(name, &patch)
        .await
    {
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
