//! Takes and deletes the snapshots that VolumeSnapshotContents ask for, as a CSI driver and its
//! sidecar would.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::Patch;
use keelson_client::local_volumes::{capacity_bytes, state_of};
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_process::BoxError;
use keelson_volumes::Activity;
use keelson_volumes::copier::frame;
use keelson_volumes::storage::snapshots::{FINALIZER, handle};
use nodeagent_resources::volumes::directories::owner;
use nodeagent_volumes::sized::snapshots::{ARGUMENT, Facts, Order, Reply, facts};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::shared::Shared;
use super::{plan, set_aside};
use crate::backups::start_copier;
use crate::copiers::STALL_TIMEOUT;

const MISSING: &str = "the snapshot's data is not on its node";

/// Bounds the copier processes. Schedules make many snapshots due at once.
static COPIERS: Semaphore = Semaphore::const_new(4);

/// Takes snapshots of one point in time. `wanted` has each volume's name with the snapshot's ID.
/// Returns for how long pods were paused.
pub async fn take(shared: &Shared, wanted: &[(&str, &str)]) -> Result<Duration, BoxError> {
    let (_permit, mut orders) = (COPIERS.acquire().await?, Vec::new());
    for &(volume, id) in wanted {
        let found = shared.fetch(volume).await?;
        let state = state_of(&found);
        state
            .may_begin(Activity::Snapshot)
            .map_err(|other| format!("the volume is {other}"))?;
        // A volume that waits for a rollback may not be mounted, and yet this snapshot has to be
        // taken before the rollback.
        if keelson_volumes::primary::may_mount(&state).is_ok() {
            shared.provide(volume).await?;
        }
        orders.push(Order {
            volume: volume.to_owned(),
            capacity: capacity_bytes(&found),
            id: id.to_owned(),
        });
    }
    let over = shared.context.process.shutdown.token().child_token();
    let mut copier = start_copier(
        ARGUMENT,
        shared.context.clone(),
        shared.pods.clone(),
        over.clone(),
    )?;
    let _guard = over.drop_guard();
    frame::send(&mut copier, &orders, &[]).await?;
    let reply = tokio::time::timeout(STALL_TIMEOUT, frame::receive::<Reply>(copier))
        .await
        .map_err(|_| "the node's disk does not respond")?;
    Ok(reply.map_err(|_| "the node's copier has died")?.0?)
}

/// Makes these contents ready, or says in their status why they are not.
pub async fn provide(shared: &Shared, names: &[String]) -> Result<(), BoxError> {
    let (api, mut contents) = (
        shared.context.client.all::<VolumeSnapshotContent>(),
        Vec::new(),
    );
    for name in names {
        contents.push(api.get(name).await?);
    }
    let found = find_or_take(shared, &contents).await;
    for (index, content) in contents
        .iter()
        .enumerate()
        .filter(|(_, content)| !plan::was_taken(content))
    {
        let status = match found.as_ref().map(|all| &all[index]) {
            Ok(Facts { time, capacity }) => json!({
                "snapshotHandle": content.id().map(|id| handle(&shared.context.node.name, id)),
                "creationTime": time.as_nanosecond() as i64,
                "restoreSize": capacity,
                "readyToUse": true,
                "error": null,
            }),
            Err(error) => unready(&error.to_string()),
        };
        if let Some((id, snapshot)) = content
            .id()
            .zip(owner(&content.spec.volume_snapshot_ref))
            .filter(|_| found.is_ok())
        {
            shared
                .on_disk(id, move |images, id| {
                    images.note_snapshot_owner(id, &snapshot)
                })
                .await?;
        }
        api.patch_status(&names[index], &Patch::Merge(json!({"status": status})))
            .await?;
    }
    found.map(drop)
}

fn unready(message: &str) -> Value {
    json!({"readyToUse": false, "error": {"message": message, "time": Time(Timestamp::now())}})
}

/// Makes the status of a snapshot that was taken say whether its data is still there.
pub async fn check(shared: &Shared, name: &str) -> Result<(), BoxError> {
    // The controller marks the snapshots of a deleted Node as not ready, and the agent must not
    // undo that.
    shared
        .nodes
        .get("", &shared.context.node.name)
        .ok_or("the node is not registered")?;
    let api = shared.context.client.all::<VolumeSnapshotContent>();
    let content = api.get(name).await?;
    // A disk that has gone back in time has the volume's image again, in place of this snapshot.
    if let Err(error) = set_aside::if_ordered(shared, &content).await {
        tracing::warn!(snapshot = name, %error, "cannot set an old image aside");
    }
    let status = match shared.on_disk("", |images, _| images.snapshots()).await {
        Ok(ids) if ids.iter().any(|id| content.id() == Some(id)) => {
            json!({"readyToUse": true, "error": null})
        }
        Ok(_) => unready(MISSING),
        Err(error) => unready(&format!(
            "the pool of the snapshot's node cannot be read: {error}"
        )),
    };
    api.patch_status(name, &Patch::Merge(json!({"status": status})))
        .await?;
    Ok(())
}

async fn find_or_take(
    shared: &Shared,
    contents: &[VolumeSnapshotContent],
) -> Result<Vec<Facts>, BoxError> {
    for content in contents {
        set_aside::if_ordered(shared, content).await?;
    }
    let find = || {
        let ids = Vec::from_iter(
            contents
                .iter()
                .map(|content| content.id().unwrap_or_default().to_owned()),
        );
        shared.on_disk("", move |images, _| {
            ids.iter()
                .map(|id| facts(images, id))
                .collect::<std::io::Result<Option<Vec<_>>>>()
        })
    };
    if let Some(found) = find().await? {
        return Ok(found);
    }
    let mut wanted = Vec::new();
    for content in contents {
        // A snapshot that has been reported as ready is never replaced by a later one.
        wanted.push(
            content
                .spec
                .source
                .volume_handle
                .as_deref()
                .zip(content.id())
                .filter(|_| !plan::was_taken(content))
                .ok_or(MISSING)?,
        );
    }
    let message = format!(
        "The volume's pods were paused for {} ms",
        take(shared, &wanted).await?.as_millis()
    );
    for content in contents {
        shared.context.recorder.normal(
            &content.spec.volume_snapshot_ref,
            "SnapshotTaken",
            message.clone(),
        );
    }
    Ok(find().await?.ok_or(MISSING)?)
}

/// Removes the finalizer of a deleted content, after retiring its data if its policy says so.
pub async fn delete(shared: &Shared, name: &str) -> Result<(), BoxError> {
    let api = shared.context.client.all::<VolumeSnapshotContent>();
    let Some(content) = api
        .find(name)
        .await?
        .filter(|content| content.metadata.deletion_timestamp.is_some())
    else {
        return Ok(());
    };
    set_aside::if_ordered(shared, &content).await?;
    if let Some(id) = plan::data_to_retire(&content, &shared.own_contents()) {
        let snapshot = owner(&content.spec.volume_snapshot_ref);
        shared
            .on_disk(id, move |images, id| {
                images.retire_snapshot(id, snapshot.as_ref())
            })
            .await?;
    }
    let others = Vec::from_iter(
        content
            .metadata
            .finalizers
            .iter()
            .flatten()
            .filter(|finalizer| *finalizer != FINALIZER),
    );
    let metadata =
        json!({"resourceVersion": content.metadata.resource_version, "finalizers": others});
    match api
        .patch(name, &Patch::Merge(json!({"metadata": metadata})))
        .await
    {
        Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error.into()),
        _ => Ok(()),
    }
}
