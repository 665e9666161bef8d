//! Many machines, run as one: upgrades and settings that reach them one after another, and queries about them.
//!
//! A [command](commands) writes a rollout into the store's [`record`], and then only shows its progress. Every server runs a
//! [`coordinator`], which asks machines for reports, lets the pure [`plan`] decide, and writes the decision by compare-and-swap.
//! So no server is special, and each can be upgraded or lose its power. A machine carries out its order as a [`job`] of its own,
//! and undoes a failed change without anybody's help, because the change may have broken the store or the network.

mod baseline;
pub mod commands;
mod coordinator;
mod installation;
mod job;
pub mod machines;
pub mod overview;
mod package;
mod plan;
mod probation;
mod progress;
pub mod protocol;
pub mod query;
mod readiness;
mod record;
mod respond;

use clap::Subcommand;
use keelson_cli::Result;
use keelson_supervisor::cluster::Layout;

pub use record::fetch_settings;

/// What the supervisor runs.
#[derive(Subcommand)]
pub enum Action {
    Respond,
    Query,
    Apply,
    Coordinate,
}

pub async fn act(layout: &Layout, action: Action) -> Result<()> {
    match action {
        Action::Respond => respond::respond(layout).await,
        Action::Query => query::respond(layout).await,
        Action::Apply => job::run(layout).await,
        Action::Coordinate => coordinator::run(layout).await,
    }
}
