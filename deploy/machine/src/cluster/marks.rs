//! Marks on a machine that must not start as it is.

use std::path::PathBuf;

use keelson_terminal::{Error, Result};

use super::Layout;
use crate::files;

/// On a Node: `keelson node remove` asks its machine to stop for good.
pub const REMOVED: &str = "keelson.dev/removed";

#[derive(Clone, Copy)]
pub enum Mark {
    /// It has only some of the files of the cluster that it joins. `up` would make a second cluster
    /// with the same CA of them.
    Joining,
    Removed,
    /// `keelson import` is on its way here or back, so objects or volumes may be missing.
    Importing,
}

impl Mark {
    fn file(self, layout: &Layout) -> PathBuf {
        layout.configuration().join(match self {
            Mark::Joining => "joining",
            Mark::Removed => "removed",
            Mark::Importing => "importing",
        })
    }

    pub fn is_set(self, layout: &Layout) -> bool {
        self.file(layout).exists()
    }

    pub fn set(self, layout: &Layout) -> Result<()> {
        files::write(&self.file(layout), b"", 0o600)
    }

    pub fn clear(self, layout: &Layout) -> Result<()> {
        files::remove(&self.file(layout))
    }

    pub fn refuse(self, layout: &Layout) -> Result<()> {
        if self.is_set(layout) {
            Err(self.rejection())
        } else {
            Ok(())
        }
    }

    pub fn rejection(self) -> Error {
        match self {
            Mark::Joining => Error::new("a `keelson join` on this machine was cut short")
                .hint("type that command again; or give it up: keelson down --purge"),
            Mark::Importing => Error::new("a `keelson import` on this machine is not finished")
                .hint("type that command again; or give it up: keelson import --back"),
            Mark::Removed => Error::new("this machine was a member of its cluster, and has been removed from it")
                .hint("join it again with a new token, which keeps its volumes; or delete all that it has: keelson down --purge"),
        }
    }
}
