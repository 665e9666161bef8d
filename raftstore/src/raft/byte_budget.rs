//! Bounds the bytes that are on their way through a queue which itself counts only items.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A number of bytes that callers reserve in the order of their arrival. Clones share it.
#[derive(Clone)]
pub struct ByteBudget {
    free: Arc<Semaphore>,
    total: u32,
}

/// Reserved bytes, which return to their budget when this is dropped.
pub type Reservation = OwnedSemaphorePermit;

impl ByteBudget {
    pub fn new(total: u32) -> Self {
        Self {
            free: Arc::new(Semaphore::new(total as usize)),
            total,
        }
    }

    /// Waits until `bytes` are free. An item that is larger than the whole budget waits until it is
    /// alone.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        let bytes = bytes.min(self.total as usize) as u32;
        self.free
            .clone()
            .acquire_many_owned(bytes)
            .await
            .expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_item_waits_for_room_and_an_oversized_one_goes_alone() {
        let budget = ByteBudget::new(10);
        let first = budget.reserve(6).await;
        assert!(budget.reserve(4).now_or_never().is_some());
        assert!(budget.reserve(5).now_or_never().is_none());
        assert!(budget.reserve(100).now_or_never().is_none());
        drop(first);
        assert!(budget.reserve(100).now_or_never().is_some());
    }
}
