//! The commands that change or query many machines. The servers' side of them is in
//! `keelson_fleet`.

pub mod commands;
mod progress;
pub mod query;

use clap::Subcommand;
use keelson_fleet::{coordinator, defaults, job, respond};
use keelson_machine::cluster::Layout;
use keelson_terminal::Result;

/// The hidden subcommands of `keelson fleet`, which the supervisor runs.
#[derive(Subcommand)]
pub enum Action {
    Respond,
    Query,
    Apply,
    Coordinate,
    Defaults,
}

pub async fn act(layout: &Layout, action: Action) -> Result<()> {
    match action {
        Action::Respond => respond::respond(layout).await,
        Action::Query => keelson_fleet::query::respond(layout).await,
        Action::Apply => job::run(layout).await,
        Action::Coordinate => coordinator::run(layout).await,
        Action::Defaults => defaults::run(layout).await,
    }
}
