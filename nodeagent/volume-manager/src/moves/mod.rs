//! The agent's part in moves of local volumes. [`keelson_volumes::moves`] describes the whole
//! protocol.

mod incoming;
mod link;
mod outgoing;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
pub use incoming::{authorize, start_receiver};
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{annotate, state_of};
use keelson_process::{BoxError, supervised};
use keelson_volumes::moves::{REPORT, Report, State};
pub use link::{METADATA, Uplink};
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking, blocking_within};
use nodeagent_volumes::moves::{Departure, Transit};
pub use outgoing::Mover;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::copiers::retry_mounts;

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Sends the volumes that are to leave, settles those that have left or arrived, and retires old
/// copies. Runs until the shutdown.
pub async fn run(mover: Arc<Mover>) {
    if mover.volumes.synced().await {
        tokio::join!(
            supervised!("volume-moves", follow(&mover)),
            supervised!("old-volume-copies", sweep(&mover))
        );
    }
}

async fn follow(mover: &Arc<Mover>) {
    let mut changes = mover.volumes.subscribe();
    let mut senders = HashMap::new();
    loop {
        let (mut ended, mut is_settled) = (std::mem::take(&mut senders), true);
        let own = Vec::from_iter(mover.volumes.store().values().cloned());
        for volume in own {
            let state = state_of(&volume).moves;
            match settle(mover, &volume, &state).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    tracing::info!(volume = volume.metadata.name, %error, "cannot settle the move of a volume, trying again");
                    is_settled = false;
                }
            }
            if let Some(current) = state.current {
                let start = || {
                    AbortOnDropHandle::new(keelson_process::spawn(
                        mover.clone().send(volume.clone(), current.clone()).boxed(),
                    ))
                };
                senders.insert(
                    current.id.clone(),
                    ended.remove(&current.id).unwrap_or_else(start),
                );
            }
        }
        for sender in ended.into_values() {
            sender.abort();
            // The sender's fence ends with its task, and pods may have been waiting at the fence.
            let _ = sender.await;
            retry_mounts(&mover.context, &mover.pods).await;
        }
        tokio::select! {
            batch = changes.batch() => if batch.is_none() { return },
            () = mover.context.provision.departed.notified() => {}
            () = tokio::time::sleep(RETRY_DELAY), if !is_settled => {}
        }
    }
}

/// Activates a copy that has arrived, and updates the volume's report to say whether the volume has
/// left. Returns true if it has left.
async fn settle(
    mover: &Mover,
    volume: &Arc<PersistentVolume>,
    state: &State,
) -> Result<bool, BoxError> {
    let (directories, own) = (mover.directories.clone(), volume.clone());
    let what = format!(
        "the copies of {}",
        volume.metadata.name.as_deref().unwrap_or_default()
    );
    let departure = blocking_within(&what, FILE_SYSTEM_TIMEOUT, move || {
        directories.settle_move(&own)
    })
    .await??;
    let report = departure.map(|Departure { to, generation }| Report::Left { to, generation });
    if report != state.report && (report.is_some() || state.left_for().is_some()) {
        match annotate(&mover.context.client, volume, json!({REPORT: report})).await {
            // After a conflict, a newer version of the volume is on its way here.
            Err(error) if !error.is_conflict() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(report.is_some())
}

/// Retires old copies and removes unfinished ones at the start, and after each change of a volume
/// that moves or has moved.
async fn sweep(mover: &Mover) {
    let mut changes = mover
        .volumes
        .subscribe_to(|volume| state_of(volume).moves != State::default());
    loop {
        let (pool, volumes) = (mover.context.images().pool, mover.volumes.clone());
        let generation_of = move |name: &str| Some(state_of(&*volumes.get("", name)?).generation());
        let sweep = move || {
            Transit::all(&pool)?
                .iter()
                .try_for_each(|transit| transit.sweep(&generation_of))
        };
        if let Err(error) = blocking(sweep).await.flatten() {
            tracing::warn!(%error, "cannot retire an old copy of a volume");
        }
        if changes.batch().await.is_none() {
            return;
        }
    }
}
