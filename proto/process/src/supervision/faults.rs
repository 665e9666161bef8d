//! Panics on request, for tests: in a process that was started with `KEELSON_TEST_PANICS` in its
//! environment, SIGUSR2 makes every supervised actor panic once. A loop panics wherever it waits at
//! that moment, any other actor between two messages.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

/// An actor delays its injected panic by this much, or it would drop the loops that it owns before
/// they have panicked too.
pub(super) const LEAD_OF_LOOPS: Duration = Duration::from_millis(500);

static IS_ENABLED: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("KEELSON_TEST_PANICS").is_some());
/// Wakes all supervisors when a test asks for panics.
static REQUESTS: Notify = Notify::const_new();

/// Starts a task that turns SIGUSR2 into a request for panics, if fault injection is enabled.
pub(crate) fn listen() -> std::io::Result<()> {
    if *IS_ENABLED {
        let mut signals = signal(SignalKind::user_defined2())?;
        crate::spawn(async move {
            while signals.recv().await.is_some() {
                REQUESTS.notify_waiters();
            }
        });
    }
    Ok(())
}

/// Resolves when a test next asks for panics. It never resolves without fault injection.
pub(super) async fn requested() {
    if *IS_ENABLED {
        REQUESTS.notified().await
    } else {
        std::future::pending().await
    }
}

/// Raises the injected panic.
pub(super) fn panic() -> ! {
    panic!("a test asked for it by SIGUSR2")
}
