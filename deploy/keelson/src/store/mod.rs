//! `keelson store`: what an operator does with the Raft store.
//!
//! For a cluster that `keelson up` made, members and certificates are found below `--root`; any
//! other raftstore is reached with `--endpoints --cacert --cert --key`, spelled as etcdctl spells
//! them. Commands that work on files run the `raftstore` binary, which knows their format.

pub mod api_servers;
mod maintenance;
mod members;
mod own;
mod recovery;
mod snapshots;

use clap::Subcommand;
use keelson_cli::command::Nested;
use keelson_machine::cluster::Layout;
use keelson_machine::store;
pub use keelson_machine::store::membership::remove;
use keelson_machine::store::{Access, Endpoints};
use keelson_terminal::{Result, output};
pub use maintenance::{erase_history, move_leader};
pub use own::{advice, present_advice, settle, without_quorum};
use snapshots::Snapshot;
pub use snapshots::begin_incarnation;

#[derive(Subcommand)]
pub enum Action {
    /// List or change the members of the store
    Member(Nested<members::Action>),
    /// Backups: save a snapshot, show its status, or restore it into a new cluster
    Snapshot(Nested<Snapshot>),
    /// Show each member: leader or not, revision, size, alarms
    Status,
    /// Let go of the history before a revision (the present one, without one)
    Compact { revision: Option<i64> },
    /// Give back the space of what is gone, one member after the other
    Defrag,
    /// Hand the leadership to a member
    MoveLeader {
        /// Its name or its id
        member: String,
    },
    /// Make a cluster of one of the member that is left after the quorum was lost
    Recover(recovery::Recover),
}

pub async fn act(layout: &Layout, endpoints: Endpoints, action: Action) -> Result<()> {
    let access = || Access::new(layout, endpoints);
    match action {
        Action::Snapshot(it) => match it.action {
            Snapshot::Save { file } => snapshots::save(&access()?, &file).await,
            Snapshot::Status { file } => output::show(&store::snapshot_status(&file)?),
            Snapshot::Restore(options) => snapshots::restore(layout, &options).await,
        },
        Action::Recover(options) => recovery::recover(layout, &options).await,
        Action::Member(it) => members::act(&access()?, it.action).await,
        Action::Status => maintenance::status(&access()?).await,
        Action::Compact { revision } => maintenance::compact(&access()?, revision).await,
        Action::Defrag => maintenance::defragment(&access()?).await,
        Action::MoveLeader { member } => maintenance::move_leader(&access()?, &member).await,
    }
}
