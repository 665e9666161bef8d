//! The directories of kept binaries, newest first.
//!
//! Each change of the binaries adds a generation, also one that turns out to be a mistake. A
//! machine that returns to binaries which it has run before gets back what it kept then, so a
//! failed upgrade costs neither the way back from the one before, nor that backup.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use keelson_machine::files;
use keelson_terminal::Result;

/// The third exists only until the machine has come up, since going back is a change of the
/// binaries too.
const NAMES: [&str; 3] = ["previous", "previous-2", "previous-3"];

/// Makes `draft` the newest generation in `programs`.
pub fn push(programs: &Path, draft: &Path) -> Result<()> {
    let all = NAMES.map(|name| programs.join(name));
    // After a power cut, some may have moved already.
    let free = all
        .iter()
        .position(|generation| !generation.exists())
        .unwrap_or(all.len() - 1);
    files::remove(&all[free])?;
    (0..free)
        .rev()
        .try_for_each(|index| files::rename(&all[index], &all[index + 1]))?;
    files::rename(draft, &all[0])
}

/// Call it when the machine has come up with the `running` binaries. Drops the generations that led
/// away from them and back.
pub fn settle(programs: &Path, running: &[(&str, PathBuf)]) -> Result<()> {
    let all = NAMES.map(|name| programs.join(name));
    let is_running = |generation: &PathBuf| {
        running
            .iter()
            .all(|(name, file)| is_same(&generation.join(name), file))
    };
    if let Some(index) = all[..2].iter().position(is_running) {
        // If the machine had kept nothing then, the backup from before it left these binaries
        // stays.
        let wanted = if all[index + 1].exists() {
            index + 1
        } else {
            index
        };
        if wanted > 0 {
            files::exchange(&all[wanted], &all[0])?;
            files::remove(&all[1])?;
        }
    }
    files::remove(&all[2])
}

/// A package manager installs the same binary as another file, so the content decides.
fn is_same(one: &Path, other: &Path) -> bool {
    let compare = || -> io::Result<bool> {
        if one.metadata()?.len() != other.metadata()?.len() {
            return Ok(false);
        }
        let (mut one, mut other) = (
            BufReader::new(File::open(one)?),
            BufReader::new(File::open(other)?),
        );
        loop {
            let (left, right) = (one.fill_buf()?, other.fill_buf()?);
            let length = left.len().min(right.len());
            if length == 0 || left[..length] != right[..length] {
                return Ok(left.is_empty() && right.is_empty());
            }
            one.consume(length);
            other.consume(length);
        }
    };
    files::stamp(one).is_some_and(|stamp| Some(stamp) == files::stamp(other))
        || compare().unwrap_or(false)
}
