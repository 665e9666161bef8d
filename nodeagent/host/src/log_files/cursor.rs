//! A reader's position in a log. However long the reader pauses, it goes on with the next line that
//! is still on disk.
//!
//! Names shift with every rotation, so the cursor holds its file open, and finds it among the
//! others by its inode.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::tail::offset_of_last;
use crate::untrusted::if_found;

/// Bytes read from the file at once.
const READ: usize = 64 * 1024;
/// A line that is longer than this has lost its newline: it is dropped.
const MAX_LINE_LENGTH: usize = 1024 * 1024;
/// The length of the time with which a line begins. Such times sort as bytes.
const TIME: usize = 30;
/// So many numbers in a row may be missing among the rotated files, during a rotation or after a
/// deletion.
const MAX_GAP: usize = 8;

pub struct Cursor {
    path: PathBuf,
    /// `None` until the log has a file.
    part: Option<Part>,
    offset: u64,
    /// The latest time at which a file began that the cursor has reached.
    reached: Vec<u8>,
    /// The beginning of a line whose end is not written yet.
    rest: Vec<u8>,
}

/// One file of a log.
struct Part {
    file: File,
    identity: (u64, u64),
    /// The time of its first line; empty while it has none.
    began: Vec<u8>,
    is_rotated: bool,
}

impl Cursor {
    /// Begins before the last `tail` lines, or else at the oldest.
    pub fn open(path: &Path, tail: Option<u64>) -> io::Result<Cursor> {
        let (mut parts, mut offset, mut wanted) = (parts(path)?, 0, tail);
        let mut chosen = None;
        while let Some(mut part) = parts.pop() {
            if let Some(lines) = wanted {
                let (begin, found) = offset_of_last(&mut part.file, lines)?;
                (offset, wanted) = (begin, Some(lines - found));
            }
            chosen = Some(part);
            if wanted == Some(0) {
                break;
            }
        }
        let reached = parts
            .into_iter()
            .map(|skipped| skipped.began)
            .max()
            .unwrap_or_default();
        Ok(Cursor {
            path: path.to_owned(),
            part: chosen,
            offset,
            reached,
            rest: Vec::new(),
        })
    }

    /// Returns some whole lines with their newlines, or nothing at the present end of the log.
    pub fn read(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if !self.fill()? {
                let Some(next) = self.next_part()? else {
                    return Ok(Vec::new());
                };
                // The logger may have written more before it went on to the next file.
                if !self.fill()? {
                    (self.part, self.offset) = (Some(next), 0);
                    self.rest.clear();
                }
            }
            if let Some(last) = self.rest.iter().rposition(|byte| *byte == b'\n') {
                let begun = self.rest.split_off(last + 1);
                return Ok(std::mem::replace(&mut self.rest, begun));
            }
            if self.rest.len() > MAX_LINE_LENGTH {
                self.rest.clear();
            }
        }
    }

    /// Reads one piece; false at the end of the file.
    fn fill(&mut self) -> io::Result<bool> {
        let Some(part) = &mut self.part else {
            return Ok(false);
        };
        let (began, size) = (read_at(&part.file, 0, TIME)?, part.file.metadata()?.len());
        if !began.starts_with(&part.began) {
            // The file was emptied, and may have grown past the offset since.
            self.offset = 0;
            self.rest.clear();
        } else if size < self.offset {
            self.offset = size;
            self.rest.clear();
        }
        if began > self.reached {
            self.reached.clone_from(&began);
        }
        part.began = began;
        let piece = read_at(&part.file, self.offset, READ)?;
        self.offset += piece.len() as u64;
        self.rest.extend_from_slice(&piece);
        Ok(!piece.is_empty())
    }

    fn next_part(&self) -> io::Result<Option<Part>> {
        let own = self.part.as_ref().map(|part| part.identity);
        if if_found(self.path.metadata())?.is_some_and(|newest| Some(identity(&newest)) == own) {
            return Ok(None);
        }
        let parts = parts(&self.path)?;
        Ok(
            match parts.iter().position(|part| Some(part.identity) == own) {
                Some(index) => parts.into_iter().nth(index + 1),
                // The file was rotated out, or somebody deleted it and left older ones.
                None => parts
                    .into_iter()
                    .find(|part| !part.is_rotated || part.began > self.reached),
            },
        )
    }
}

/// The files of a log, the oldest first. The search goes the way in which a rotation moves them, so
/// it misses none.
fn parts(path: &Path) -> io::Result<Vec<Part>> {
    let (mut parts, mut number, mut last_found) = (Vec::<Part>::new(), 0, 0);
    while number <= last_found + MAX_GAP {
        let is_rotated = number > 0;
        let name = if is_rotated {
            path.with_added_extension(number.to_string())
        } else {
            path.to_owned()
        };
        if let Some(file) = if_found(File::open(name))?
            && let Some(metadata) = Some(file.metadata()?).filter(Metadata::is_file)
        {
            let (identity, began) = (identity(&metadata), read_at(&file, 0, TIME)?);
            parts.retain(|part| part.identity != identity);
            parts.insert(
                0,
                Part {
                    file,
                    identity,
                    began,
                    is_rotated,
                },
            );
            last_found = number;
        }
        number += 1;
    }
    Ok(parts)
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

fn read_at(file: &File, offset: u64, most: usize) -> io::Result<Vec<u8>> {
    let mut piece = vec![0; most];
    let length = file.read_at(&mut piece, offset)?;
    piece.truncate(length);
    Ok(piece)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script on a log of three files. `rotate TEXT` does what the logger does.
    fn change(directory: &Path, script: &str) {
        let script = format!(
            "rotate() {{ mv 0.log.1 0.log.2; mv 0.log 0.log.1; printf $1 >0.log; }}; {script}"
        );
        let status = std::process::Command::new("sh")
            .args(["-ec", &script])
            .current_dir(directory)
            .status();
        assert!(status.expect("a shell").success());
    }

    fn log() -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        change(
            directory.path(),
            r"printf 'a\nb\n' >0.log.2; printf 'c\nd\n' >0.log.1; echo e >0.log",
        );
        directory
    }

    fn rest_of(cursor: &mut Cursor) -> String {
        let pieces = std::iter::from_fn(|| {
            Some(cursor.read().expect("read")).filter(|lines| !lines.is_empty())
        });
        pieces
            .flatten()
            .filter(|byte| *byte != b'\n')
            .map(char::from)
            .collect()
    }

    #[test]
    fn a_tail_reaches_back_into_rotated_files() {
        let directory = log();
        for (tail, lines) in [
            (None, "abcde"),
            (Some(0), ""),
            (Some(1), "e"),
            (Some(4), "bcde"),
            (Some(9), "abcde"),
        ] {
            assert_eq!(
                rest_of(&mut Cursor::open(&directory.path().join("0.log"), tail).expect("opened")),
                lines
            );
        }
    }

    #[test]
    fn a_reader_that_pauses_gets_each_line_on_disk_once() {
        for (tail, script, lines) in [
            (5, r"rotate 'f\n'", "abcdef"),
            (0, r"echo f >>0.log; rotate 'g\n'; rotate 'h\n'", "fgh"),
            (1, r"for line in f g h i; do rotate $line'\n'; done", "eghi"),
            (5, "rm 0.log.1", "abe"),
            (0, "rm 0.log; echo f >0.log", "f"),
            (0, "echo longer >0.log", "longer"),
            (0, r"printf torn >>0.log; rotate 'f\n'", "f"),
        ] {
            let directory = log();
            let mut cursor =
                Cursor::open(&directory.path().join("0.log"), Some(tail)).expect("opened");
            change(directory.path(), script);
            assert_eq!(rest_of(&mut cursor), lines, "{script}");
        }
    }
}
