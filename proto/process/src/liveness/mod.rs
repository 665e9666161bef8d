//! A process is live while the work that waits in it makes progress.
//!
//! Only what the process could do by itself counts. A request that waits for a quorum, for the API
//! server or for a shim is no stall, because a restart would not help it. Nothing here has a timer:
//! stalls are found when `/livez` or the supervisor asks.

mod threads;
mod work;

use std::io;
use std::path::Path;
use std::time::Duration;

use crate::local_socket;

pub use threads::event_loop;
pub(crate) use threads::watch_workers;
pub use work::{Pending, Stall, Work};

/// The environment variable that names the socket on which the supervisor asks. Unlike a health
/// port, it cannot be switched off.
pub const SOCKET: &str = "KEELSON_LIVENESS_SOCKET";

/// Returns this process's most significant stall, however short, or `None` if no work is pending.
pub fn stall() -> Option<Stall> {
    threads::sample_workers();
    // A single step that is stuck is the cause of whatever else waits.
    let worst = work::stalls()
        .into_iter()
        .max_by_key(|stall| (stall.is_single_step && stall.is_failure(), stall.duration));
    threads::ping_event_loops();
    worst
}

/// Responds to each request on the Unix socket with the current stall, and never returns. Run it on
/// the main thread, so that a response also shows that this thread runs.
pub async fn serve(socket: &Path) {
    local_socket::serve(socket, async |_| {
        serde_json::to_vec(&stall()).expect("a stall is always JSON")
    })
    .await;
}

/// Asks the process behind the socket for its current stall, without a timeout.
pub async fn ask(socket: &Path) -> io::Result<Option<Stall>> {
    Ok(serde_json::from_slice(
        &local_socket::ask(socket, b"", Duration::MAX).await?,
    )?)
}
