//! The one way to touch files whose type, size or depth a tenant controls: what lies in images,
//! volumes and pod directories.
//!
//! A [`Handle`] never opens a named pipe or a device, follows no symlink out of its directory, and
//! reads no more than it is told. [`walk`] and [`remove_tree`] take bounded memory, stack and
//! descriptors.

mod handle;
mod tree;

use std::io;

pub use handle::Handle;
pub(crate) use tree::{MAX_DEPTH, TooDeep, next_name};
pub use tree::{Mounts, is_too_deep, remove_tree, walk};

/// Turns a `NotFound` error into `None`.
pub fn if_found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}
