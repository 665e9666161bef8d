//! A certificate and its key: two files that are replaced together, whenever the power goes.

use std::fs::File;
use std::time::{Duration, Instant};

use keelson_terminal::Result;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use crate::cluster::Layout;
use crate::files;

const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// A certificate and its private key, both in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

/// The right to read and write pairs. Not to be held while anything is awaited: the supervisor has
/// one thread.
pub struct Pairs<'a> {
    pub(super) layout: &'a Layout,
    _lock: Flock<File>,
}

impl<'a> Pairs<'a> {
    /// Waits for the lock, and finishes the writes that were cut short.
    pub fn lock(layout: &'a Layout) -> Result<Self> {
        files::directory(&layout.pki(), 0o700)?;
        Self::recover(layout, files::lock(&layout.pki())?)
    }

    /// Like [`lock`](Self::lock), but returns `None` if another process keeps the lock. The
    /// supervisor takes it every few seconds and may hang with it, so a command that diagnoses
    /// hangs must not wait for ever.
    pub fn lock_in_time(layout: &'a Layout) -> Result<Option<Self>> {
        let started = Instant::now();
        while started.elapsed() < LOCK_TIMEOUT {
            if let Some(lock) = files::try_lock(&layout.pki())? {
                return Self::recover(layout, lock).map(Some);
            }
            std::thread::sleep(LOCK_RETRY);
        }
        Ok(None)
    }

    fn recover(layout: &'a Layout, lock: Flock<File>) -> Result<Self> {
        let pairs = Self {
            layout,
            _lock: lock,
        };
        for name in files::names(&layout.pki())
            .iter()
            .filter_map(|file| file.strip_suffix(".next-crt"))
        {
            pairs.finish(name)?;
        }
        Ok(pairs)
    }

    pub fn read(&self, name: &str) -> Result<Pair> {
        let text = |extension| files::text(&self.layout.pki_file(name, extension));
        Ok(Pair {
            certificate: text("crt")?,
            key: text("key")?,
        })
    }

    pub fn write(&self, name: &str, pair: &Pair) -> Result<()> {
        files::write(
            &self.layout.pki_file(name, "next-key"),
            pair.key.as_bytes(),
            0o600,
        )?;
        // With this file the change counts.
        files::write(
            &self.layout.pki_file(name, "next-crt"),
            pair.certificate.as_bytes(),
            0o644,
        )?;
        self.finish(name)
    }

    fn finish(&self, name: &str) -> Result<()> {
        let file = |extension| self.layout.pki_file(name, extension);
        if file("next-key").exists() {
            files::rename(&file("next-key"), &file("key"))?;
        }
        files::rename(&file("next-crt"), &file("crt"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_was_cut_short_leaves_the_old_pair_or_the_new() {
        let table: [(&[&str], &str); 3] = [
            (&["next-key"], "old"),
            (&["next-key", "next-crt"], "new"),
            (&["key", "next-crt"], "new"),
        ];
        for (written, expected) in table {
            let root = tempfile::tempdir().expect("a directory");
            let layout = Layout::new(root.path());
            for (extensions, text) in [(&["key", "crt"][..], b"old"), (written, b"new")] {
                for extension in extensions {
                    files::write(&layout.pki_file("a.example", extension), text, 0o600)
                        .expect("written");
                }
            }
            let pair = Pairs::lock(&layout)
                .and_then(|pairs| pairs.read("a.example"))
                .expect("a pair");
            assert_eq!([pair.certificate, pair.key], [expected; 2], "{written:?}");
        }
    }
}
