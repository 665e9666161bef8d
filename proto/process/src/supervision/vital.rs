//! Long-lived work that cannot be restarted by itself.
//!
//! A writer thread may leave its state half changed, and the handles of a netlink connection are
//! useless without it. Rust would let the process live on without such a part. Here its panic ends
//! the process, which the machine's supervisor then starts again.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt as _;

use super::counters::message_of;

/// Spawns a task whose panic ends the process. The task may return.
pub fn spawn(name: &'static str, task: impl Future<Output: Send> + Send + 'static) {
    crate::spawn(async move {
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            exit(name, panic.as_ref());
        }
    });
}

/// Starts a thread whose panic ends the process. The thread may return.
pub fn spawn_thread(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    spawn_boxed_thread(name, Box::new(work))
}

fn spawn_boxed_thread(
    name: &'static str,
    work: Box<dyn FnOnce() + Send>,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
                exit(name, panic.as_ref());
            }
        })
}

/// Logs the panic, and exits with code 1.
fn exit(name: &str, panic: &(dyn Any + Send)) -> ! {
    tracing::error!(
        role = name,
        cause = message_of(panic),
        "a vital task panicked, exiting"
    );
    std::process::exit(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_ends_the_process() -> std::io::Result<()> {
        const CHILD: &str = "KEELSON_TEST_VITAL";
        match std::env::var(CHILD).as_deref() {
            Ok("thread") => drop(spawn_thread("writer", || panic!("on purpose"))?.join()),
            Ok(_) => {
                let (alive, ended) = tokio::sync::oneshot::channel::<()>();
                spawn(
                    "connection",
                    async move { panic!("on purpose, with {alive:?}") },
                );
                let _ = ended.await;
            }
            Err(_) => {
                for kind in ["thread", "task"] {
                    let mut child = std::process::Command::new(std::env::current_exe()?);
                    let output = child
                        .arg("a_panic_ends_the_process")
                        .env(CHILD, kind)
                        .output()?;
                    assert_eq!(output.status.code(), Some(1), "{kind}");
                }
            }
        }
        Ok(())
    }
}
