//! `keelson volume`. Each command checks what it can, writes a request, and follows it. The cluster
//! does the work.

pub mod accept;
pub mod claims;
mod convert;
mod failover;
mod move_claim;
pub mod moves;
mod operation;
pub mod retired;
mod rollback;
pub mod snapshot;
pub mod standbys;
pub mod status;

use clap::Subcommand;
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_terminal::Result;

#[derive(Subcommand)]
pub enum Action {
    /// Copy a claim's local volume to another node, and restart its pods there. Their other local
    /// volumes go along. Type it on a server
    Move(move_claim::Options),
    /// Take VolumeSnapshots of claims of the class sized, all of one instant. Type it on a server
    Snapshot(snapshot::Options),
    /// Replace a claim's data by that of a VolumeSnapshot, and restart its pods. Type it on a
    /// server
    Rollback(rollback::Options),
    /// Turn a claim's directory into a volume of the class sized. Its pods stop during the copy.
    /// Type it on a server
    Convert(convert::Options),
    /// Switch a claim whose node is down to its standby copy, which lacks the latest writes. Type
    /// it on a server
    Failover(failover::Options),
    /// Let pods use a claim that is Outdated or Unconfirmed, although it may lack writes. Type it
    /// on a server
    Accept(accept::Options),
    /// Make a new claim of a retired copy, which `keelson volumes` lists. Type it on a server
    Recover(retired::Recover),
    /// Erase retired copies at once. Type it on a server
    Erase(retired::Erase),
}

pub async fn act(layout: &Layout, action: Action) -> Result<()> {
    let client = api::client(layout)?;
    match action {
        Action::Move(options) => move_claim::command(&client, &options).await,
        Action::Failover(options) => failover::command(&client, &options).await,
        Action::Accept(options) => accept::command(&client, &options).await,
        Action::Snapshot(options) => snapshot::command(&client, &options).await,
        Action::Rollback(options) => rollback::command(layout, &client, &options).await,
        Action::Recover(options) => retired::recover(layout, &client, &options).await,
        Action::Erase(options) => retired::erase(layout, &client, &options).await,
        Action::Convert(options) => convert::command(layout, &client, &options).await,
    }
}
