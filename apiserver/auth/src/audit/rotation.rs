//! The audit log's file, rotated by size. Rotated files are named as upstream names them:
//! `audit-2026-12-26T08-30-00.000.log`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

#[derive(Debug, Clone, Copy)]
pub(super) struct Retention {
    pub file_bytes: u64,
    /// Rotated files that are kept. None: all.
    pub backups: Option<usize>,
    pub age: Option<Duration>,
}

pub(super) struct RotatingFile {
    path: PathBuf,
    retention: Retention,
    file: File,
}

impl RotatingFile {
    pub fn open(path: &Path, retention: Retention) -> io::Result<RotatingFile> {
        let rotating = RotatingFile {
            path: path.to_owned(),
            retention,
            file: open(path)?,
        };
        rotating.prune()?;
        Ok(rotating)
    }

    /// Appends whole lines, or nothing.
    pub fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let metadata = self.file.metadata()?;
        let mut size = metadata.len();
        let is_removed = metadata.nlink() == 0;
        if is_removed || (size > 0 && size + lines.len() as u64 > self.retention.file_bytes) {
            self.rotate()?;
            size = self.file.metadata()?.len();
        }
        // A full disk must not leave half a line for the next one to continue.
        self.file
            .write_all(lines)
            .inspect_err(|_| drop(self.file.set_len(size)))
    }

    fn rotate(&mut self) -> io::Result<()> {
        // Names give the order, also within one millisecond and after the clock was set back.
        let after_newest = self
            .backups()?
            .pop()
            .map(|(newest, _)| newest + SignedDuration::from_millis(1));
        let time = after_newest.unwrap_or_default().max(Timestamp::now());
        match keelson_files::Volatile.rename(&self.path, &self.backup_path(time)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.file = open(&self.path)?,
        }
        self.prune()
    }

    /// What stands before and after the time in the name of a rotated file.
    fn affixes(&self) -> (String, String) {
        let stem = self.path.file_stem().unwrap_or_default().to_string_lossy();
        let extension = self
            .path
            .extension()
            .map(|extension| format!(".{}", extension.to_string_lossy()));
        (format!("{stem}-"), extension.unwrap_or_default())
    }

    fn backup_path(&self, time: Timestamp) -> PathBuf {
        let (before, after) = self.affixes();
        self.path
            .with_file_name(format!("{before}{}{after}", time.strftime(TIME_FORMAT)))
    }

    /// The rotated files, the oldest first.
    fn backups(&self) -> io::Result<Vec<(Timestamp, PathBuf)>> {
        let (before, after) = self.affixes();
        let time_of = |name: &str| {
            let time = DateTime::strptime(
                TIME_FORMAT,
                name.strip_prefix(&before)?.strip_suffix(&after)?,
            )
            .ok()?;
            TimeZone::UTC.to_timestamp(time).ok()
        };
        let mut backups = Vec::new();
        for entry in fs::read_dir(directory_of(&self.path))? {
            let entry = entry?;
            backups.extend(
                entry
                    .file_name()
                    .to_str()
                    .and_then(time_of)
                    .map(|time| (time, entry.path())),
            );
        }
        backups.sort();
        Ok(backups)
    }

    fn prune(&self) -> io::Result<()> {
        for (newer, (time, path)) in self.backups()?.iter().rev().enumerate() {
            let age =
                Duration::try_from(Timestamp::now().duration_since(*time)).unwrap_or_default();
            let is_surplus = self.retention.backups.is_some_and(|most| newer >= most);
            if is_surplus || self.retention.age.is_some_and(|most| age > most) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

fn open(path: &Path) -> io::Result<File> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory_of(path))?;
    let mut file = OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    // A power cut may have left half a line.
    if let Some(last) = file.metadata()?.len().checked_sub(1) {
        let mut byte = [0];
        file.read_exact_at(&mut byte, last)?;
        if byte != *b"\n" {
            file.write_all(b"\n")?;
        }
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(directory: &Path) -> Vec<String> {
        let mut paths: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        paths.sort();
        paths
            .iter()
            .map(|path| fs::read_to_string(path).unwrap())
            .collect()
    }

    #[test]
    fn the_newest_lines_are_kept_within_the_bounds() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        fs::write(
            directory.path().join("audit-2020-01-01T00-00-00.000.log"),
            "too old\n",
        )
        .unwrap();
        fs::write(directory.path().join("audit-notes.log"), "not ours\n").unwrap();
        fs::write(&path, "torn").unwrap();
        let retention = Retention {
            file_bytes: 8,
            backups: Some(2),
            age: Some(Duration::from_secs(3600)),
        };
        let mut file = RotatingFile::open(&path, retention).unwrap();
        assert_eq!(contents(directory.path()), ["not ours\n", "torn\n"]);
        for number in 100..107 {
            file.append(format!("{number}\n").as_bytes()).unwrap();
        }
        assert_eq!(
            contents(directory.path()),
            ["102\n103\n", "104\n105\n", "not ours\n", "106\n"]
        );
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

        fs::remove_file(&path).unwrap();
        file.append(b"107\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "107\n");
    }
}
