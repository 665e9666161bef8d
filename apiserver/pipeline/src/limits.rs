//! The in-flight limits, for the server's own requests and where API Priority and Fairness is off.
//! Requests beyond them wait in a bounded queue, and beyond that are rejected (429).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use apiserver_registry::Verb;
use keelson_objects::status::StatusError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::batching::Batches;

/// Requests that wait for a slot, of each class.
const WAITING: usize = 8192;

struct Class {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
}

/// `--max-requests-inflight` and `--max-mutating-requests-inflight`. Watches are long and cheap,
/// and have a limit of their own.
pub struct Limits {
    reading: Class,
    mutating: Class,
    seats: u32,
    pub(super) heartbeats: Batches,
}

impl Limits {
    pub fn new(reading: usize, mutating: usize) -> Limits {
        let class = |permits: usize| Class {
            permits: Arc::new(Semaphore::new(permits.max(1))),
            waiting: AtomicUsize::new(0),
        };
        let seats = u32::try_from(reading.saturating_add(mutating))
            .unwrap_or(u32::MAX)
            .clamp(1, 1 << 20);
        Limits {
            reading: class(reading),
            mutating: class(mutating),
            seats,
            heartbeats: Batches::default(),
        }
    }

    /// What API Priority and Fairness divides, where it takes the place of these limits.
    pub fn seats(&self) -> u32 {
        self.seats
    }

    /// A slot for the request, held until it is dropped. A watch takes none here: it lives on after
    /// its response began.
    pub async fn enter(&self, verb: Verb) -> Result<Option<OwnedSemaphorePermit>, StatusError> {
        let class = match verb {
            Verb::Watch => return Ok(None),
            Verb::Get | Verb::List => &self.reading,
            _ => &self.mutating,
        };
        if let Ok(permit) = class.permits.clone().try_acquire_owned() {
            return Ok(Some(permit));
        }
        if class.waiting.fetch_add(1, Ordering::Relaxed) >= WAITING {
            class.waiting.fetch_sub(1, Ordering::Relaxed);
            return Err(StatusError::too_many_requests(
                "Too many requests, please try again later.",
                1,
            ));
        }
        let _leave = Leave(&class.waiting);
        let permit = class.permits.clone().acquire_owned().await;
        Ok(Some(permit.expect("the semaphore is never closed")))
    }
}

/// Counts down also when the waiting request is dropped.
struct Leave<'a>(&'a AtomicUsize);

impl Drop for Leave<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
