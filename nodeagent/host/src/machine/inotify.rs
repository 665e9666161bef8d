//! The kernel's limit on the inotify instances of one user.
//!
//! On cgroup v2 the shim of each container takes one of root's, to hear of OOM kills. The default
//! of 128 is less than a full node has containers, and pods that run as root and the machine's own
//! services share it.

use std::io;
use std::path::Path;

const LIMIT: &str = "/proc/sys/fs/inotify/max_user_instances";
/// An instance that nobody uses costs nothing.
const INSTANCES: u64 = 8192;

/// Raises the limit, unless it is as high already. Pods run without that, so a failure is only a
/// warning.
pub fn raise_limit() {
    if let Err(error) = raise(Path::new(LIMIT)) {
        tracing::warn!(%error, "cannot raise fs.inotify.max_user_instances; `keelson doctor` says whether it is too low");
    }
}

fn raise(file: &Path) -> io::Result<()> {
    let present: u64 = std::fs::read_to_string(file)?
        .trim()
        .parse()
        .map_err(io::Error::other)?;
    if present < INSTANCES {
        keelson_files::overwrite(file, INSTANCES.to_string())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_and_never_lowered() -> io::Result<()> {
        for (before, after) in [("128\n", "8192"), ("524288\n", "524288")] {
            let file = tempfile::NamedTempFile::new()?;
            std::fs::write(file.path(), before)?;
            raise(file.path())?;
            assert_eq!(std::fs::read_to_string(file.path())?.trim(), after);
        }
        Ok(())
    }
}
