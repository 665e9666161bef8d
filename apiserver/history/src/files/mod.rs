//! The history on disk. Everything here blocks, and knows neither kinds nor users.
//!
//! The [`Archive`] is a directory of segments. A segment begins with a snapshot of the store and
//! goes on with changes, so it needs no other one: the oldest is dropped whole or gives up the
//! largest [`shares`], and any can be copied to another server. Both parts are a row of blocks. A
//! block has a compressed index of [`Record`]s, and their values, which are compressed and then
//! encrypted. Queries scan indexes, and open only the values that they need. The [`timeline`] says
//! how segments join, and a [`View`] is all of it at one instant.
//!
//! Times are microseconds since the epoch.

use std::io;
use std::path::{Path, PathBuf};

mod archive;
mod block;
mod cipher;
pub(super) mod key_files;
mod segment;
mod shares;
pub(super) mod timeline;
mod view;
mod window;

#[cfg(test)]
mod tests;

pub(super) use archive::{Archive, Bounds, Position, remove_all};
pub(super) use block::{Action, Draft, Filter, Record};
pub(super) use cipher::Keys;
pub(super) use segment::{Damaged, Found, NewSegment, Start};
pub(super) use shares::{Namespaces, Usage};
pub(super) use view::{Moment, Step, View, When};
pub(super) use window::{Readable, Values, Window, count_within};

pub(super) fn now() -> i64 {
    jiff::Timestamp::now().as_microsecond()
}

/// RFC 3339, with microseconds.
pub(super) fn time_text(time: i64) -> String {
    format!(
        "{:.6}",
        jiff::Timestamp::from_microsecond(time).unwrap_or_default()
    )
}

fn paths(directory: &Path, is_wanted: impl Fn(&PathBuf) -> bool) -> io::Result<Vec<PathBuf>> {
    let paths: Vec<PathBuf> = std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<_>>()?;
    Ok(paths.into_iter().filter(is_wanted).collect())
}

fn with_extension(directory: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    paths(directory, |path| {
        path.extension().is_some_and(|own| own == extension)
    })
}
