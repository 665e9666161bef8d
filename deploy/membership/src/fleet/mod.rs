//! The supervisor's part in running many machines as one: it accepts the servers' calls, and
//! resumes interrupted work.
//!
//! All work is done by `keelson fleet` in child processes, because it reads large files and
//! replaces the supervisor itself.

pub mod channel;
mod tasks;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::processes::supervisor::{IN_UNIT, STORED_SETTINGS};
pub use tasks::{Task, end_tasks, resume_tasks};
use tokio::process::Command;

/// Returns the path of one of the files with which this machine takes part in rollouts.
pub fn path(layout: &Layout, name: &str) -> PathBuf {
    layout.state().join("fleet").join(name)
}

/// Returns a command that runs this very binary, even if a package has replaced its file.
pub fn keelson(layout: &Layout, arguments: &[&str]) -> Command {
    let mut command = std::process::Command::new("/proc/self/exe");
    command
        .arg0("keelson")
        .args(arguments)
        .env("KEELSON_ROOT", layout.root())
        .current_dir("/");
    command
        .env_remove(IN_UNIT)
        .env_remove(STORED_SETTINGS)
        .env_remove("KUBECONFIG");
    command.into()
}
