//! Tells a poll whether its files have changed, by one system call for each and without reading
//! them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A file's device, inode, size and ctime. Unlike the mtime, the ctime cannot be set back.
type Stamp = (u64, u64, u64, i64, i64);

/// Detects changes of a set of files by comparing their metadata between polls.
#[derive(Default)]
pub struct Stamps {
    seen: Option<Vec<Option<Stamp>>>,
    is_settled: bool,
}

impl Stamps {
    /// Returns true if the files need to be read again. Call it before reading them. Each change is
    /// reported twice, because the file system's clock is coarse and a write just after the first
    /// read may leave the stamp as it is. Links are followed.
    pub fn may_have_changed(&mut self, paths: impl IntoIterator<Item = impl AsRef<Path>>) -> bool {
        let now = Some(paths.into_iter().map(|path| stamp(path.as_ref())).collect());
        let is_same = self.seen == now;
        self.seen = now;
        let was_settled = std::mem::replace(&mut self.is_settled, is_same);
        !(is_same && was_settled)
    }

    /// Makes the next poll report a change, so that a failed read is tried again.
    pub fn forget(&mut self) {
        self.seen = None;
    }
}

/// Reads the metadata by which a change is detected. Returns `None` if the file is inaccessible.
fn stamp(path: &Path) -> Option<Stamp> {
    let file = path.metadata().ok()?;
    Some((
        file.dev(),
        file.ino(),
        file.len(),
        file.ctime(),
        file.ctime_nsec(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_reported_twice() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        let [link, first, second] =
            ["link", "first", "second"].map(|name| directory.path().join(name));
        let mut stamps = Stamps::default();
        let polls =
            |stamps: &mut Stamps| (0..4).filter(|_| stamps.may_have_changed([&link])).count();
        std::os::unix::fs::symlink(&first, &link)?;
        assert_eq!([polls(&mut stamps), polls(&mut stamps)], [2, 0]);
        std::fs::write(&first, "one")?;
        assert_eq!(polls(&mut stamps), 2, "it was created");
        std::fs::write(&second, "two")?;
        assert_eq!(polls(&mut stamps), 0, "that is another file");
        std::fs::rename(&second, &first)?;
        assert_eq!(polls(&mut stamps), 2, "it was replaced");
        stamps.forget();
        assert_eq!(polls(&mut stamps), 2);
        Ok(())
    }
}
