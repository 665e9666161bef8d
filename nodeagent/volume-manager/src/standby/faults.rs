//! Reports at once when this node has lost its copy of a volume that has a standby, so that the
//! standby can take over. The report also names the container images that the standby needs for
//! that.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{annotate, state_of};
use keelson_process::BoxError;
use keelson_volumes::image::{Fault, REPORT, Report};
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use nodeagent_resources::volumes::directories::Directories;
use nodeagent_resources::volumes::provision;
use nodeagent_volumes::sized::Images;
use serde_json::json;

use super::container_images;
use crate::moves::Mover;

const POLL: Duration = Duration::from_secs(2);

fn is_watched(volume: &PersistentVolume) -> bool {
    let volume = state_of(volume);
    volume.pair.is_some() || volume.image.report.fault.is_some()
}

pub async fn run(mover: &Mover) {
    let mut changes = mover.volumes.subscribe_to(is_watched);
    loop {
        let watched = Vec::from_iter(
            mover
                .volumes
                .store()
                .values()
                .filter(|it| is_watched(it))
                .cloned(),
        );
        for volume in &watched {
            if let Err(error) = report(mover, volume).await {
                tracing::debug!(volume = volume.metadata.name, %error, "cannot report on a volume, trying again");
            }
        }
        tokio::select! {
            batch = changes.batch() => if batch.is_none() { return },
            () = tokio::time::sleep(POLL), if !watched.is_empty() => {}
        }
    }
}

async fn report(mover: &Mover, object: &Arc<PersistentVolume>) -> Result<(), BoxError> {
    let (volume, images) = (state_of(object), mover.context.images());
    let (what, directories, own) = (
        format!("the image of {}", volume.name),
        mover.directories.clone(),
        object.clone(),
    );
    let found = blocking_within(&what, FILE_SYSTEM_TIMEOUT, move || {
        find_fault(&images, &directories, &own)
    })
    .await??;
    let is_damaged = mover
        .context
        .provision
        .standbys
        .damaged
        .lock()
        .contains(&volume.name);
    let found = found.or(is_damaged.then_some(Fault::DiskFailed));
    let fault = found
        .filter(|_| volume.pair.is_some())
        .map(|fault| (fault, volume.generation()));
    let mut report = Report {
        fault,
        ..volume.image.report.clone()
    };
    // The images stay while the volume has no pod.
    let images = container_images::of_pods(&mover.pods, object);
    if !images.is_empty() {
        report.container_images = images;
    }
    if report != volume.image.report {
        annotate(&mover.context.client, object, json!({REPORT: report})).await?;
        tracing::info!(volume = volume.name, fault = ?found, "reported on this node's copy of a volume");
    }
    Ok(())
}

/// Returns the fault of this node's copy, if it has one. A disk that hangs is no fault, since it
/// may only be slow.
fn find_fault(
    images: &Images,
    directories: &Directories,
    volume: &PersistentVolume,
) -> io::Result<Option<Fault>> {
    if images.pool.has_failed() {
        return Ok(Some(Fault::DiskFailed));
    }
    if provision::annotation(volume) != Some("false") {
        return Ok(None);
    }
    // The first round activates a copy that has just arrived.
    for _ in 0..2 {
        if images.has_volume(volume.metadata.name.as_deref().unwrap_or_default())?
            || directories.settle_move(volume)?.is_some()
        {
            return Ok(None);
        }
    }
    Ok(Some(Fault::Missing))
}
