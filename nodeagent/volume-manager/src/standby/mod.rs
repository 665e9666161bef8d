//! The agent's part in standby copies. [`keelson_volumes::standby`] describes the whole protocol,
//! and takes the decisions.

mod container_images;
mod faults;
mod incoming;
pub mod last_update;
mod outgoing;
mod reports;
mod verdicts;

use std::sync::Arc;

pub use incoming::{ID_PREFIX, authorize, start_receiver};
use keelson_process::supervised;

use crate::moves::Mover;

/// Updates the standbys of this node's volumes, and reports on the copies that it keeps for others.
/// Runs until the shutdown.
pub async fn run(mover: Arc<Mover>) {
    if mover.volumes.synced().await {
        let watched = tokio::sync::SetOnce::new();
        tokio::join!(
            supervised!("standby-updates", outgoing::run(&mover)),
            supervised!("volume-faults", faults::run(&mover)),
            supervised!(
                "standby-images",
                container_images::pull_ahead(&mover.context, &watched)
            ),
            supervised!("standby-reports", reports::run(&mover, &watched))
        );
    }
}
