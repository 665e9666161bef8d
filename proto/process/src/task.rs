//! Tasks that are quick to compile, and tasks with a thread of their own.

use std::any::Any;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};

/// Boxes the future and spawns it on tokio. This compiles faster than `tokio::spawn`, because
/// tokio's task code, some hundred functions, is compiled anew for each type of future.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_boxed(Box::pin(future))
}

/// Does the same as [`spawn`] on the given runtime.
pub fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let _entered = runtime.enter();
    spawn(future)
}

/// Crates share the copy of a generic function that is never inlined, at any level of optimization.
#[inline(never)]
fn spawn_boxed<T: Send + 'static>(
    future: Pin<Box<dyn Future<Output = T> + Send>>,
) -> JoinHandle<T> {
    tokio::spawn(future)
}

/// Runs `work` on tokio's pool for blocking work, at once. The future fails if `work` panics.
///
/// The types of the work and of its result are erased, for the same reason as in [`spawn`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking {
        task: spawn_erased(Box::new(|| Box::new(work()))),
        result: PhantomData,
    }
}

fn spawn_erased(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

type AnyResult = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. If it is dropped, the work goes on.
pub struct Blocking<T> {
    task: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.task).poll(context))?;
        Poll::Ready(Ok(*result.downcast().expect("the work returns this type")))
    }
}

/// Runs a task that may block, or must outlive its caller's runtime, on a thread and a runtime of
/// its own.
pub fn spawn_thread(
    name: &str,
    task: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    spawn_boxed_thread(name, Box::pin(task))
}

fn spawn_boxed_thread(
    name: &str,
    task: Pin<Box<dyn Future<Output = ()> + Send>>,
) -> std::io::Result<()> {
    let (report, started) = std::sync::mpsc::channel();
    // The runtime is made on the thread, because it must not be dropped in a task, as it would be
    // if there were no thread.
    let run = move || match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => {
            drop(report);
            runtime.block_on(task);
        }
        Err(error) => drop(report.send(error)),
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)?;
    started.recv().map_or(Ok(()), Err)
}
