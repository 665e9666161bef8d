//! Yields the CPU to the threads that this one has just woken.
//!
//! On a machine with few CPUs those wait behind the thread that woke them, until it sleeps: readers
//! of a watch until all others are written to, a worker with a hundred of them until controllers
//! are told. Where nobody waits it costs a system call.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A yield that takes longer than this has gone to other work than the woken threads.
const HELD_BY_OTHERS: Duration = Duration::from_millis(1);
/// After a slow yield, do not yield again for this long: the CPU is busy with other work.
const BACK_OFF: Duration = Duration::from_millis(100);

thread_local! {
    /// Until when this thread gives no way.
    static WITHHELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lets other threads run that wait for this CPU, as long as that takes little time, and not again
/// within `pause`.
pub fn give_way(pause: Duration) {
    let begun = Instant::now();
    if WITHHELD.get().is_some_and(|until| begun < until) {
        return;
    }
    std::thread::yield_now();
    let now = Instant::now();
    WITHHELD.set(Some(
        now + if now - begun > HELD_BY_OTHERS {
            BACK_OFF
        } else {
            pause
        },
    ));
}
