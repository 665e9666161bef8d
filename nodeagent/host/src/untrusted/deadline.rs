//! Calls to a mounted file system, whose server may never respond.
//!
//! Nothing can interrupt such a call. So the caller gives up, the thread stays, and no second one
//! is started for the same key.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use super::{AnyResult, AnyWork, erased, on_thread, typed};
use crate::fairness::KeyedSemaphore;

/// How long a file system may take for a few calls.
pub const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `work` when the earlier work with this `key` has returned, and waits `timeout` for both.
/// The key names what may hang, such as a path, and the error quotes it.
///
/// After an error of the kind `TimedOut` the outcome is unknown: the work may still take effect.
pub async fn blocking_within<T: Send + 'static>(
    key: &str,
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    on_thread_within(key, timeout, erased(work))
        .await
        .map(typed)
}

#[keelson_process::boxed]
async fn on_thread_within(key: &str, timeout: Duration, work: AnyWork) -> io::Result<AnyResult> {
    static THREADS: LazyLock<KeyedSemaphore> = LazyLock::new(|| KeyedSemaphore::new(1));
    let run = async {
        let permit = THREADS.acquire(key).await;
        on_thread(Box::new(move || (work(), permit).0)).await
    };
    let timed_out = |_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{key} did not respond within {timeout:?}"),
        )
    };
    tokio::time::timeout(timeout, run)
        .await
        .map_err(timed_out)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_that_hangs_keeps_one_thread_and_holds_up_only_its_key() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let short = Duration::from_millis(1);
        let first = blocking_within("hung", short, move || released.recv()).await;
        assert_eq!(first.expect_err("it hangs").kind(), io::ErrorKind::TimedOut);

        let (started, has_started) = std::sync::mpsc::channel();
        blocking_within("hung", short, move || started.send(()))
            .await
            .expect_err("the first still hangs");
        has_started
            .recv()
            .expect_err("the second was dropped without a thread");
        blocking_within("other", Duration::MAX, || ())
            .await
            .expect("another key");

        drop(release);
        blocking_within("hung", Duration::MAX, || ())
            .await
            .expect("the key is free again");
    }
}
