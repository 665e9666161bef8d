//! Marks on a machine that must not start as it is.

use std::path::PathBuf;

use crate::error::{Error, Result};
use crate::layout::Layout;

/// On a Node: `keelson node remove` asks its machine to stop for good.
pub const REMOVED: &str = "keelson.dev/removed";

#[derive(Clone, Copy)]
pub enum Mark {
    /// It has only some of the files of the cluster that it joins. `up` would make a second cluster with the same CA of them.
    Joining,
    Removed,
}

impl Mark {
    fn file(self, layout: &Layout) -> PathBuf {
        layout.configuration().join(match self {
            Mark::Joining => "joining",
            Mark::Removed => "removed",
        })
    }

    pub fn is_set(self, layout: &Layout) -> bool {
        self.file(layout).exists()
    }

    pub fn set(self, layout: &Layout) -> Result<()> {
        crate::files::write(&self.file(layout), b"", 0o600)
    }

    pub fn clear(self, layout: &Layout) -> Result<()> {
        crate::files::remove(&self.file(layout))
    }

    pub fn refuse(self, layout: &Layout) -> Result<()> {
        if self.is_set(layout) { Err(self.refusal()) } else { Ok(()) }
    }

    pub fn refusal(self) -> Error {
        match self {
            Mark::Joining => Error::new("a `keelson join` on this machine was cut short")
                .hint("type that command again; or give it up: keelson down --purge"),
            Mark::Removed => Error::new("this machine was a member of its cluster, and has been removed from it")
                .hint("delete what it has with `keelson down --purge`; then it can join again"),
        }
    }
}
