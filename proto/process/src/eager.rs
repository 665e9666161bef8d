//! Waiting eagerly: what is about to come is polled for, a moment long, before the thread goes to
//! sleep.
//!
//! Waking a thread that sleeps on an idle CPU costs some 0.04 ms on a virtual machine (the CPU is
//! halted, and its host wakes it), which is more than most of a request's work. So whoever waits
//! for a response that is mostly there soon polls a few times before it sleeps. As in the kernel's
//! haltpoll governor, the habit pays for itself: a wait that took longer than the longest spin
//! makes the next wait sleep at once, so an idle process does not spin at all; and the CPU is given
//! to any other thread that wants it, which ends the spin.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A yield that takes longer than this shows that other threads want the CPU, and ends the spin.
const SLOW_YIELD: Duration = Duration::from_micros(20);

/// Decides whether a wait busy-polls before it sleeps. All tasks that wait at one call site share
/// it, and only one of them spins.
#[derive(Debug)]
pub struct Eagerness {
    longest: Duration,
    /// The last wait was a short one.
    is_worthwhile: AtomicBool,
    is_spinning: AtomicBool,
}

impl Eagerness {
    /// A wait spins for at most `longest`, and only if the previous wait took no longer than that.
    pub const fn new(longest: Duration) -> Self {
        Self {
            longest,
            is_worthwhile: AtomicBool::new(false),
            is_spinning: AtomicBool::new(false),
        }
    }

    /// Awaits the future, and busy-polls it at first if that has lately paid off. This thread's
    /// other tasks run between the polls.
    pub async fn wait<Awaited: Future>(&self, future: Awaited) -> Awaited::Output {
        let mut future = pin!(future);
        if let std::task::Poll::Ready(output) = futures::poll!(future.as_mut()) {
            return output;
        }
        let Some(spin) = self.begin() else {
            return future.await;
        };
        while spin.should_continue() {
            // The runtime asks the kernel for events, without sleeping, before it comes back here.
            tokio::task::yield_now().await;
            if let std::task::Poll::Ready(output) = futures::poll!(future.as_mut()) {
                return output;
            }
        }
        future.await
    }

    /// Takes the right to spin. Returns `None` if another task has it.
    fn begin(&self) -> Option<Spin<'_>> {
        let may_spin = !self.is_spinning.swap(true, Ordering::Acquire);
        may_spin.then(|| Spin {
            eagerness: self,
            begun: Instant::now(),
            is_worthwhile: self.is_worthwhile.load(Ordering::Relaxed),
        })
    }
}

/// Holds the right to spin. Dropping it records whether the wait was short enough for the next one
/// to spin.
struct Spin<'e> {
    eagerness: &'e Eagerness,
    begun: Instant,
    is_worthwhile: bool,
}

impl Spin<'_> {
    /// Yields the CPU to other threads, and returns true if the caller should poll again instead of
    /// sleeping.
    fn should_continue(&self) -> bool {
        if !self.is_worthwhile || self.begun.elapsed() >= self.eagerness.longest {
            return false;
        }
        let before = Instant::now();
        std::thread::yield_now();
        before.elapsed() < SLOW_YIELD
    }
}

impl Drop for Spin<'_> {
    fn drop(&mut self) {
        let is_worthwhile = self.begun.elapsed() <= self.eagerness.longest;
        self.eagerness
            .is_worthwhile
            .store(is_worthwhile, Ordering::Relaxed);
        self.eagerness.is_spinning.store(false, Ordering::Release);
    }
}
