//! How long a command waits for a start. A store checks or receives all its data first, and an API
//! server reads it, so the time grows with that data.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use keelson_machine::cluster::Layout;
use keelson_machine::files;

/// The usual limits suffice for a store of this size.
const SMALL_STORE_MIB: u64 = 128;
/// A slow machine that is busy was seen to need a quarter of this.
const PER_MIB: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_secs(1);

pub struct Deadline<'a> {
    layout: &'a Layout,
    started: Instant,
    limit: Duration,
}

impl<'a> Deadline<'a> {
    /// Begins a wait, which takes at most `limit` with a small store.
    pub fn after(layout: &'a Layout, limit: Duration) -> Deadline<'a> {
        Deadline {
            layout,
            started: Instant::now(),
            limit,
        }
    }

    pub fn seconds_waited(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    /// The store is measured each time, because that of a server which joins is still growing.
    pub fn has_passed(&self) -> bool {
        let Some(overdue) = self.started.elapsed().checked_sub(self.limit) else {
            return false;
        };
        let members = files::entries(&self.layout.state().join("store"));
        let mebibytes = members
            .iter()
            .map(|member| bytes_below(member))
            .max()
            .unwrap_or(0)
            >> 20;
        overdue
            >= PER_MIB
                * u32::try_from(mebibytes.saturating_sub(SMALL_STORE_MIB)).unwrap_or(u32::MAX)
    }

    /// Returns the output of `work`, or `None` if the deadline passes first.
    pub async fn limit<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let passed = async {
            tokio::time::sleep(self.limit).await;
            while !self.has_passed() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            output = work => Some(output),
            () = passed => None,
        }
    }
}

fn bytes_below(directory: &Path) -> u64 {
    let bytes = |path: &Path| match path.symlink_metadata() {
        Ok(found) if found.is_dir() => bytes_below(path),
        found => found.map_or(0, |file| file.blocks() * 512),
    };
    files::entries(directory)
        .iter()
        .map(|path| bytes(path))
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_store_gets_more_time() -> keelson_terminal::Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let deadline = Deadline::after(&layout, Duration::ZERO);
        assert!(deadline.has_passed() && !Deadline::after(&layout, Duration::MAX).has_passed());
        let directory = layout.store("member-1").join("state-1");
        files::directory(&directory, 0o700)?;
        let file = std::fs::File::create(directory.join("db")).expect("a file");
        nix::fcntl::posix_fallocate(&file, 0, 400 << 20).expect("room");
        assert!(!deadline.has_passed());
        Ok(())
    }
}
