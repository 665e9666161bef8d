//! Work on files that a tenant controls, by [`nodeagent_volumes::untrusted`]. All of it blocks, a
//! network file system perhaps for ever, so callers run it through [`blocking`] or
//! [`blocking_within`].

mod deadline;
mod responding;

use std::any::Any;
use std::io;

pub use deadline::{FILE_SYSTEM_TIMEOUT, blocking_within};
pub use nodeagent_volumes::untrusted::{Handle, Mounts, if_found, is_too_deep, remove_tree, walk};
pub use responding::{Responder, await_response};

/// Runs `work` on a thread of its own. Tokio's pool for blocking work is small and serves the whole
/// node, so a few pods whose file server hangs would fill it.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    on_thread(erased(work)).await.map(typed)
}

/// A thread and a channel would be compiled for each type of work, so the types are erased.
type AnyWork = Box<dyn FnOnce() -> AnyResult + Send>;
type AnyResult = Box<dyn Any + Send>;

fn erased<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> AnyWork {
    Box::new(|| Box::new(work()))
}

fn typed<T: 'static>(result: AnyResult) -> T {
    *result.downcast().expect("the work returns this type")
}

#[keelson_process::boxed]
async fn on_thread(work: AnyWork) -> io::Result<AnyResult> {
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("pod-files".to_owned())
        .spawn(move || {
            // The caller may have stopped waiting.
            let _ = sender.send(work());
        })?;
    result
        .await
        .map_err(|_| io::Error::other("the thread panicked"))
}
