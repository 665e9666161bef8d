//! The one way to touch files whose type, size or depth a tenant controls: what lies in images, volumes and pod directories.
//!
//! A [`Handle`] never opens a named pipe or a device, follows no symlink out of its directory, and reads no more than it is told.
//! [`walk`] and [`remove_tree`] take bounded memory, stack and descriptors. All of it blocks, a network file system perhaps for
//! ever, so callers run it through [`blocking`] or [`blocking_within`].

mod deadline;
mod handle;
mod responding;
mod tree;

use std::io;
use std::path::PathBuf;

pub use deadline::{FILE_SYSTEM_TIMEOUT, blocking_within};
pub use handle::Handle;
pub use responding::{Responder, await_response};
pub use tree::{Mounts, is_too_deep, remove_tree, walk};

/// Runs `work` on a thread of its own. Tokio's pool for blocking work is small and serves the whole node, so a few pods whose
/// file server hangs would fill it.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("pod-files".to_owned()).spawn(move || {
        // The caller may have stopped waiting.
        let _ = sender.send(work());
    })?;
    result.await.map_err(|_| io::Error::other("the thread panicked"))
}

/// None where the file or directory does not exist.
pub fn if_found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// `/proc/self/mountinfo`. The source of a subPath stands in it under a name that a pod chose, which need not be UTF-8.
pub fn mount_table() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).into_owned())
}

/// The fifth field of a line of mountinfo, with its octal escapes resolved.
pub fn mount_point(line: &str) -> Option<PathBuf> {
    let field = line.split(' ').nth(4)?;
    let mut path = String::with_capacity(field.len());
    let mut rest = field;
    while let Some(position) = rest.find('\\') {
        path.push_str(&rest[..position]);
        let code = rest.get(position + 1..position + 4)?;
        path.push(char::from(u8::from_str_radix(code, 8).ok()?));
        rest = &rest[position + 4..];
    }
    path.push_str(rest);
    Some(PathBuf::from(path))
}
