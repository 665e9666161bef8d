//! The jobs on one volume. Each can be interrupted anywhere, and run again.

use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::Patch;
use keelson_client::local_volumes::{shape, state_of};
use keelson_process::BoxError;
use keelson_volumes::copier::frame;
use keelson_volumes::image::{Action, Operation, Outcome, REPORT, Report, Source};
use keelson_volumes::lineage::Lineage;
use keelson_volumes::storage::sized::Shape;
use nodeagent_resources::volumes::provision::Fence;
use nodeagent_volumes::moves::{ARGUMENT, Role};
use nodeagent_volumes::sized::{Images, Scratch};
use serde_json::json;

use super::plan::{self, Job};
use super::shared::Shared;
use super::snapshots;
use crate::copiers::{Copier, await_done, retry_mounts};
use crate::directories::subject;
use crate::users::{fence_if_unused, stop_users};

const POLL: Duration = Duration::from_millis(100);
const NO_IMAGE: &str = "the volume is not of the class sized";

async fn report(
    shared: &Shared,
    volume: &PersistentVolume,
    change: impl FnOnce(&mut Report),
) -> Result<(), BoxError> {
    let mut report = state_of(volume).image.report;
    change(&mut report);
    let metadata =
        json!({"uid": volume.metadata.uid, "annotations": {REPORT: json!(report).to_string()}});
    let (name, patch) = (
        volume.metadata.name.as_deref().unwrap_or_default(),
        Patch::Merge(json!({"metadata": metadata})),
    );
    shared
        .context
        .client
        .all::<PersistentVolume>()
        .patch(name, &patch)
        .await?;
    Ok(())
}

pub async fn grow(shared: &Shared, name: &str, capacity: u64) -> Result<(), BoxError> {
    let volume = shared.provide(name).await?;
    let shape = Shape {
        capacity,
        ..shape(&volume).ok_or(NO_IMAGE)?
    };
    shared
        .on_disk(name, move |images, name| images.grow(name, shape))
        .await?;
    report(shared, &volume, |report| report.grown = Some(capacity)).await
}

pub async fn populate(shared: &Shared, name: &str) -> Result<(), BoxError> {
    let volume = shared.fetch(name).await?;
    let Some(Job::Populate(_)) = plan::of_volume(&volume, &[]) else {
        return Ok(());
    };
    let (shape, source) = shape(&volume)
        .zip(state_of(&volume).image.source)
        .ok_or(NO_IMAGE)?;
    let (directories, own) = (shared.context.directories(), volume.clone());
    // Restored objects can show a volume as new that has been used, or has left.
    if shared
        .on_disk(name, move |images, name| {
            Ok(directories.settle_move(&own)?.is_none() && !images.has_volume(name)?)
        })
        .await?
    {
        let snapshot = match source {
            Source::Snapshot(id) => id,
            // A clone is made from a temporary snapshot that has the clone's name. After a crash,
            // that snapshot is removed with the clone.
            Source::Volume(source) => snapshots::take(shared, &[(&source, name)])
                .await
                .map(|_| name.to_owned())?,
        };
        let create = move |images: &Images, name: &str| {
            images
                .create_from(name, shape, &snapshot)
                .and(images.discard(Scratch::CloneSource(name)))
        };
        shared.on_disk(name, create).await?;
    }
    shared.provide(name).await?;
    retry_mounts(&shared.context, &shared.pods).await;
    Ok(())
}

/// Carries out the volume's operation when its pods have ended, unless it is cancelled first.
pub async fn operate(shared: &Shared, name: &str) -> Result<(), BoxError> {
    let pending = |volume: &PersistentVolume| {
        Some(state_of(volume).image)
            .filter(|it| it.outcome().is_none())?
            .operation
    };
    let Some(volume) = shared.volumes.get("", name) else {
        return Ok(());
    };
    let Some(operation) = pending(&volume) else {
        return Ok(());
    };
    let is_pending = |volume: &PersistentVolume| pending(volume).as_ref() == Some(&operation);
    let cancelled = async {
        while shared
            .volumes
            .get("", name)
            .is_some_and(|volume| is_pending(&volume))
        {
            tokio::time::sleep(POLL).await;
        }
    };
    let work = async {
        let fence = loop {
            match fence_if_unused(&shared.context, &shared.pods, &volume).await? {
                Some(fence)
                    if !plan::is_to_be_copied(
                        name,
                        &shared.own_volumes(),
                        &shared.own_contents(),
                    ) =>
                {
                    break fence;
                }
                _ => tokio::time::sleep(POLL).await,
            }
        };
        let Some(volume) = Some(shared.fetch(name).await?).filter(is_pending) else {
            return Ok(());
        };
        let acted = act(shared, &volume, operation.clone(), fence).await;
        let failure = acted
            .as_ref()
            .err()
            .map(|error| format!("{:.600}", error.to_string()));
        let note = |report: &mut Report| {
            report.outcome = Some(Outcome {
                id: operation.id.clone(),
                failure,
            });
            if let Ok(Some(lineage)) = acted {
                report.rolled_back = Some((lineage, state_of(&volume).generation()));
            }
        };
        report(shared, &volume, note).await
    };
    tokio::select! {
        outcome = work => outcome,
        () = cancelled => Ok(()),
    }
}

/// Returns the volume's new lineage if it was rolled back.
async fn act(
    shared: &Shared,
    volume: &PersistentVolume,
    Operation { id, action }: Operation,
    fence: Fence,
) -> Result<Option<Lineage>, BoxError> {
    let name = volume.metadata.name.clone().unwrap_or_default();
    let state = state_of(volume);
    state
        .operation()
        .map_or(Ok(()), |own| state.may_go_on(own))
        .map_err(|other| format!("the volume is {other}"))?;
    match (action, shape(volume)) {
        (Action::RollBack { snapshot }, Some(shape)) => {
            // The thread outlives a cancellation, so it holds the fence.
            let roll_back = move |images: &Images, name: &str| {
                let _fence = fence;
                images
                    .roll_back(name, shape, &snapshot, &id)
                    .and_then(|()| images.begin_period(name))
            };
            shared.on_disk(&name, roll_back).await
        }
        (Action::RollBack { .. }, None) => Err(NO_IMAGE.into()),
        (Action::Convert { .. }, Some(_)) => Err("the volume is of the class sized already".into()),
        (Action::Convert { capacity, .. }, None) => {
            let Copier {
                process: _process,
                mut control,
                ..
            } = Copier::start(ARGUMENT, &shared.context)?;
            frame::send(&mut control, &Role::Convert { name, capacity }, &[]).await?;
            await_done(&mut control, |_, _| {}).await.map(|()| None)
        }
    }
}

pub async fn drop_conversion(shared: &Shared, name: &str) -> Result<(), BoxError> {
    let Some(Job::DropConversion(_)) =
        plan::of_volume(&shared.fetch(name).await?, &[name.to_owned()])
    else {
        return Ok(());
    };
    shared
        .on_disk(name, |images, name| {
            images.discard(Scratch::Conversion(name))
        })
        .await
}

const SHUT_DOWN: &str = "The volume's file system has shut down, because its node's disk is full or has failed. Its containers are \
    restarted when it can be mounted again";
const REPLACED: &str = "The volume's image has been removed or replaced on its node while it was attached. Its containers are \
    restarted when it has an image. What they have written becomes a retired copy, which needs room on that node";

/// Detaches a volume whose file system has shut down or whose image was replaced, so that it is
/// mounted again. XFS restarts only when its last mount has gone, so the volume's containers are
/// stopped. They restart by their pod's policy.
pub async fn recover(shared: &Shared, name: &str) -> Result<(), BoxError> {
    if let Some(volume) = shared.volumes.get("", name) {
        let (reason, message) = if shared
            .on_disk(name, |images, name| Ok(images.is_replaced(name)))
            .await?
        {
            ("VolumeReplaced", REPLACED)
        } else {
            ("VolumeShutDown", SHUT_DOWN)
        };
        shared
            .context
            .recorder
            .warning(&subject(&volume), reason, message);
        stop_users(&shared.context, volume).await?;
    }
    shared
        .on_disk(name, |images, name| images.detach(name))
        .await?;
    retry_mounts(&shared.context, &shared.pods).await;
    Ok(())
}
