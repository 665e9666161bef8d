//! Asks a mounted file system whether it responds, before the agent itself touches it.
//!
//! A child process asks. Not even SIGKILL ends a thread whose request a FUSE server has read
//! (`request_wait_answer` in `fs/fuse/dev.c`), and with such a thread the agent could not be
//! restarted or upgraded.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::blocking_within;

/// The magic numbers in statfs(2) of ext4, XFS, Btrfs, ZFS, tmpfs, overlayfs, proc and sysfs.
const WITHOUT_SERVER: [&str; 8] = [
    "ef53", "58465342", "9123683e", "2fc12fc1", "1021994", "794c7630", "9fa0", "62656572",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Responder {
    /// The kernel responds from memory, so it is of no use to ask again.
    Kernel,
    Other,
}

/// An error of the file system, such as for a path that is missing, is a response too. All callers
/// for one path share one child.
pub async fn await_response(path: &Path, timeout: Duration) -> io::Result<Responder> {
    // NFS and FUSE cache attributes, but ask their server for each statfs(2).
    let mut command = Command::new("stat");
    command
        .args(["-f", "-c", "%t", "--"])
        .arg(path)
        .stdin(Stdio::null());
    let output = blocking_within(&path.display().to_string(), timeout, move || {
        command.output()
    })
    .await?;
    let is_kernel = output.is_ok_and(|output| {
        WITHOUT_SERVER.contains(&String::from_utf8_lossy(&output.stdout).trim())
    });
    Ok(if is_kernel {
        Responder::Kernel
    } else {
        Responder::Other
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_path_is_a_response() -> io::Result<()> {
        assert_eq!(
            await_response("/proc".as_ref(), Duration::MAX).await?,
            Responder::Kernel
        );
        assert_eq!(
            await_response("/proc/missing".as_ref(), Duration::MAX).await?,
            Responder::Other
        );
        Ok(())
    }
}
