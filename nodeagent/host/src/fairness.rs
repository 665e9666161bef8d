//! Ways to share the node's capacity so that work which hangs holds up only its own kind.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Work that takes longer than this is waiting for something, and is no load any more.
const MAX_TURN_TIME: Duration = Duration::from_secs(5);

/// Runs `work` when `slots` has a permit for it. Slow work gives the permit back and goes on
/// without it.
pub async fn throttled<T>(slots: &Semaphore, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    let permit = slots.acquire().await;
    if let Ok(result) = tokio::time::timeout(MAX_TURN_TIME, &mut work).await {
        return result;
    }
    drop(permit);
    work.await
}

/// A semaphore for each key, kept only while it is in use.
pub struct KeyedSemaphore {
    permits: usize,
    semaphores: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl KeyedSemaphore {
    pub fn new(permits: usize) -> KeyedSemaphore {
        KeyedSemaphore {
            permits,
            semaphores: Mutex::default(),
        }
    }

    pub async fn acquire(&self, key: &str) -> OwnedSemaphorePermit {
        self.semaphore(key)
            .acquire_owned()
            .await
            .expect("the semaphore is never closed")
    }

    fn semaphore(&self, key: &str) -> Arc<Semaphore> {
        let mut semaphores = self.semaphores.lock();
        semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
        if let Some(semaphore) = semaphores.get(key).and_then(Weak::upgrade) {
            return semaphore;
        }
        let semaphore = Arc::new(Semaphore::new(self.permits));
        semaphores.insert(key.to_owned(), Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_that_hangs_gives_its_permit_back() {
        let slots = Semaphore::new(1);
        let mut hanging = std::pin::pin!(throttled(&slots, std::future::pending::<()>()));
        assert!(futures::poll!(&mut hanging).is_pending());
        assert_eq!(slots.available_permits(), 0);
        tokio::select! {
            () = hanging => panic!("it never ends"),
            () = throttled(&slots, async {}) => {}
        }
    }

    #[tokio::test]
    async fn a_key_waits_only_for_itself() {
        let semaphores = KeyedSemaphore::new(1);
        let held = semaphores.acquire("a").await;
        assert!(semaphores.acquire("a").now_or_never().is_none());
        assert!(semaphores.acquire("b").now_or_never().is_some());
        drop(held);
        assert!(semaphores.acquire("a").now_or_never().is_some());
    }
}
