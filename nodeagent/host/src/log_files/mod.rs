//! The files of a container's log. Each run writes `ATTEMPT.log`, which its logger rotates to
//! `ATTEMPT.log.1` and so on.
//!
//! All of this blocks.

mod cursor;
mod tail;

use std::path::Path;
use std::{fs, io};

pub use cursor::Cursor;

use crate::untrusted::if_found;

/// What the name of a file says.
pub struct Name {
    pub attempt: u32,
    pub is_rotated: bool,
}

impl Name {
    fn parse(name: &str) -> Option<Name> {
        let (attempt, rest) = name.split_once(".log")?;
        Some(Name {
            attempt: attempt.parse().ok()?,
            is_rotated: !rest.is_empty(),
        })
    }
}

/// Removes the chosen files of any run of the container that writes `log`.
pub fn remove(log: &Path, is_chosen: impl Fn(Name) -> bool) -> io::Result<()> {
    for entry in if_found(fs::read_dir(log.with_file_name("")))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        if entry
            .file_name()
            .to_str()
            .and_then(Name::parse)
            .is_some_and(&is_chosen)
        {
            if_found(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}
