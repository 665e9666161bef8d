//! Tasks that are quick to compile, and tasks with a thread of their own.

use std::future::Future;
use std::pin::Pin;

use tokio::task::JoinHandle;

/// Boxes the future and spawns it on tokio. Generic code uses this to compile faster, because tokio's task code, some hundred
/// functions, is compiled anew for each type of future.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}

/// Runs a task that may block, or must outlive its caller's runtime, on a thread and a runtime of its own.
pub fn spawn_thread(name: &str, task: impl Future<Output = ()> + Send + 'static) -> std::io::Result<()> {
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    let (report, started) = std::sync::mpsc::channel();
    // The runtime is made on the thread, because it must not be dropped in a task, as it would be if there were no thread.
    let run = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            drop(report);
            runtime.block_on(task);
        }
        Err(error) => drop(report.send(error)),
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run)?;
    started.recv().map_or(Ok(()), Err)
}
