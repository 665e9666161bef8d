//! Windows has neither a umask nor SIGTERM.

use std::process::ExitStatus;

/// A user's directory for temporary files is private already.
pub fn keep_files_private() {}

/// The console sends Ctrl-C to the command itself, which may need the cluster to end in order.
pub async fn run(mut command: tokio::process::Command) -> std::io::Result<ExitStatus> {
    let _interrupt = tokio::signal::windows::ctrl_c()?;
    command.status().await
}

pub fn exit_code(ended: ExitStatus) -> i32 {
    ended.code().unwrap_or(1)
}

/// The user opens the address that was printed.
pub fn open_browser(_url: &str) -> Option<tempfile::NamedTempFile> {
    None
}

pub fn lacks_inodes(_path: &std::path::Path) -> bool {
    false
}
