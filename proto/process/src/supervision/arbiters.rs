//! The threads on which actors run.
//!
//! A few arbiters are shared by all actors of a process. One on which an actor blocks the thread is
//! taken out of service and replaced, since nothing else can free the actors that share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use actix::{Arbiter, ArbiterHandle, System};
use parking_lot::RwLock;

use crate::metrics::Metrics;

/// The number of threads for actors. Few are enough, because actors wait far more than they
/// compute.
const ARBITERS: usize = 2;

/// The pool of actix threads on which the process's actors run. It is cheap to clone.
#[derive(Clone)]
pub struct Arbiters {
    system: System,
    handles: Arc<RwLock<Vec<ArbiterHandle>>>,
    next: Arc<AtomicUsize>,
}

impl Arbiters {
    /// Starts the threads; called on a thread of an actix system.
    pub(crate) fn start(metrics: &Metrics) -> Self {
        super::counters::register(metrics);
        let handles = (0..ARBITERS).map(|_| start_arbiter()).collect();
        Self {
            system: System::current(),
            handles: Arc::new(RwLock::new(handles)),
            next: Arc::default(),
        }
    }

    /// Creates a pool that runs all actors on the calling thread.
    pub(crate) fn of_this_thread() -> Self {
        let handles = Arc::new(RwLock::new(vec![Arbiter::current(); ARBITERS]));
        Self {
            system: System::current(),
            handles,
            next: Arc::default(),
        }
    }

    /// Returns the next arbiter in round-robin order, with its index.
    pub(super) fn pick(&self) -> (usize, ArbiterHandle) {
        let index = self.next.fetch_add(1, Ordering::Relaxed) % ARBITERS;
        (index, self.handles.read()[index].clone())
    }

    /// Replaces the arbiter at `index`, whose thread is blocked, with a new one.
    pub(super) fn replace(&self, index: usize) {
        System::set_current(self.system.clone());
        let fresh = start_arbiter();
        let old = std::mem::replace(&mut self.handles.write()[index], fresh);
        // The old thread ends once it is no longer blocked.
        old.stop();
    }
}

/// Starts an actix thread, and registers it for liveness checks.
fn start_arbiter() -> ArbiterHandle {
    let arbiter = Arbiter::new().handle();
    arbiter.spawn(crate::liveness::event_loop("a thread of actors"));
    arbiter
}
