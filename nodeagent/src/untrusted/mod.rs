//! The one way to touch files whose type, size or depth a tenant controls: what lies in images, volumes and pod directories.
//!
//! A [`Handle`] never opens a named pipe or a device, follows no symlink out of its directory, and reads no more than it is told.
//! [`walk`] and [`remove_tree`] take bounded memory, stack and descriptors. All of it blocks, a network file system perhaps for
//! ever, so callers run it through [`blocking`].

mod handle;
mod tree;

use std::io;

pub use handle::Handle;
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

/// `/proc/self/mountinfo`. The source of a subPath stands in it under a name that a pod chose, which need not be UTF-8.
pub fn mount_table() -> io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).into_owned())
}
