//! Signals and the modes of files, on Linux and macOS.

use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{Mode, umask};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

/// Snapshots, backups and keys are private from their first byte. A file that others may read gets
/// its mode explicitly.
pub fn keep_files_private() {
    umask(Mode::from_bits_truncate(0o077));
}

/// The terminal sends Ctrl-C to the command itself, which may need the cluster to end in order.
pub async fn run(mut command: Command) -> io::Result<ExitStatus> {
    let (_interrupt, mut terminate) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    );
    let mut child = command.spawn()?;
    loop {
        tokio::select! {
            ended = child.wait() => return ended,
            _ = terminate.recv() => {}
        }
        if let Some(id) = child.id() {
            kill(nix::unistd::Pid::from_raw(id as i32), Signal::SIGTERM)?;
        }
    }
}

pub fn exit_code(ended: ExitStatus) -> i32 {
    ended
        .code()
        .unwrap_or_else(|| 128 + ended.signal().unwrap_or_default())
}

/// Other users can read a command line, so the browser is given a private file that leads on to the
/// URL.
pub fn open_browser(url: &str) -> Option<tempfile::NamedTempFile> {
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    if !has_desktop || nix::unistd::geteuid().is_root() {
        return None;
    }
    let mut file = tempfile::Builder::new().suffix(".html").tempfile().ok()?;
    write!(
        file,
        r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}">"#
    )
    .ok()?;
    let mut command = Command::new("xdg-open");
    // Ctrl-C must not end the browser.
    command
        .arg(file.path())
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.spawn().ok().map(|_| file)
}

/// The same as `keelson_files::lacks_inodes`, which is not built for macOS.
pub fn lacks_inodes(path: &std::path::Path) -> bool {
    const NEXT_TO_NONE: u8 = 16;
    let usage = path
        .ancestors()
        .find_map(|path| nix::sys::statvfs::statvfs(path).ok());
    usage.is_some_and(|it| {
        it.files() > 0 && it.files_available() < NEXT_TO_NONE.into() && it.blocks_available() > 0
    })
}
