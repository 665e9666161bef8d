//! Keeps a busy tenant's requests from standing in front of everybody else's on a worker thread.
//!
//! Seats bound how many requests execute, but a thread runs its ready tasks in turn, so a request that arrives behind two hundred
//! of a flood waits for all their CPU time, at each of its steps. Therefore requests of busy tenants start one after the other, and
//! after each slice of time the thread first looks for other work. Nothing waits while the thread is idle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// Long enough for calls to the store to be batched, and short beside a request's latency.
const SLICE: Duration = Duration::from_micros(500);

thread_local! {
    /// When the slice began. The mutex is fair, so it is the queue too.
    static TURN: Arc<Mutex<Instant>> = Arc::new(Mutex::new(Instant::now()));
}

pub(super) async fn take_turn() {
    let mut slice_began = TURN.with(Arc::clone).lock_owned().await;
    if slice_began.elapsed() >= SLICE {
        // Tokio polls for I/O before it comes back to a task that has yielded.
        tokio::task::yield_now().await;
        *slice_began = Instant::now();
    }
}
