//! What an operator does with a member's files while no member runs on them.
//!
//! - `raftstore snapshot status|restore`: a backup is inspected, or becomes the data of a member of
//!   a new cluster.
//! - `raftstore recover`: the survivor of a cluster that lost its quorum becomes a cluster of one.
//! - `raftstore get`: one key is read from a backup or from a member's files.
//!
//! A restore and a recovery make a cluster with an id that no other has, so that members of the old
//! one are refused by it. Both are made of steps of which the last one decides: cut short before
//! it, they have changed nothing that a member would start on.

mod backup_file;
mod get;
mod recover;
mod restore;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::bootstrap::hash_id;

#[derive(Parser)]
#[command(name = "raftstore", version = keelson_process::version::text())]
pub struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Inspect a snapshot file, or restore it into a new cluster
    Snapshot {
        #[command(subcommand)]
        action: Snapshot,
    },
    /// Turn the member that survived a lost quorum into a cluster of one
    Recover(recover::Options),
    /// Print the value of one key in a snapshot file, or in the data of a stopped member
    Get(get::Options),
}

#[derive(Subcommand)]
enum Snapshot {
    /// Verify a snapshot file, and show its revision and size
    Status { file: std::path::PathBuf },
    /// Create the data directory of one member of a new cluster from a snapshot file
    Restore(restore::Options),
}

impl Command {
    /// The command, when the arguments name one and not the flags of a member.
    pub fn given() -> Option<Self> {
        let first = std::env::args().nth(1)?;
        matches!(first.as_str(), "snapshot" | "recover" | "get").then(Self::parse)
    }
}

pub fn run(command: Command) -> ExitCode {
    let outcome = match command.action {
        Action::Snapshot {
            action: Snapshot::Status { file },
        } => restore::status(&file),
        Action::Snapshot {
            action: Snapshot::Restore(options),
        } => restore::restore(&options),
        Action::Recover(options) => recover::recover(&options),
        Action::Get(options) => get::get(&options),
    };
    match outcome {
        Ok(text) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("raftstore: {error}");
            ExitCode::FAILURE
        }
    }
}

/// An id that depends on all parts.
fn id(parts: &[&[u8]]) -> u64 {
    hash_id(parts.iter().copied())
}
