//! Work that a tenant can make costly. It runs on other threads than those that serve requests, one
//! piece at a time for each namespace, so a namespace that has much of it delays only itself.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Pieces of one namespace, the one that runs included.
pub const MAX_WAITING: usize = 256;

pub struct Turns {
    /// First come, first served, and each namespace waits here with one piece at most.
    threads: Arc<Semaphore>,
    queues: Mutex<HashMap<Arc<str>, Arc<Semaphore>>>,
}

impl Turns {
    pub fn new(threads: usize) -> Turns {
        Turns {
            threads: Arc::new(Semaphore::new(threads)),
            queues: Mutex::default(),
        }
    }

    /// None if too much of the namespace's work waits already, or if this panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        namespace: &Arc<str>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn = self.queue(namespace)?.acquire_owned().await.ok()?;
        let thread = self.threads.clone().acquire_owned().await.ok()?;
        // The permits go with the work, which a client that hangs up does not stop.
        keelson_process::spawn_blocking(move || (work(), drop((thread, turn))).0)
            .await
            .ok()
    }

    /// Each piece that waits or runs holds one reference to its queue.
    fn queue(&self, namespace: &Arc<str>) -> Option<Arc<Semaphore>> {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        let queue = queues
            .entry(namespace.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(1)));
        (Arc::strong_count(queue) <= MAX_WAITING).then(|| queue.clone())
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn a_namespace_with_ten_times_the_limit_fills_only_its_own_queue() {
        let (turns, gate) = (
            Arc::new(Turns::new(2)),
            Arc::new(std::sync::Barrier::new(2)),
        );
        let (mut pieces, first) = (JoinSet::new(), Arc::new(std::sync::Once::new()));
        for _ in 0..10 * MAX_WAITING {
            let (turns, gate, first) = (turns.clone(), gate.clone(), first.clone());
            pieces.spawn(async move {
                turns
                    .run(&"busy".into(), move || first.call_once(|| _ = gate.wait()))
                    .await
            });
        }
        for _ in 0..9 * MAX_WAITING {
            assert_eq!(
                pieces
                    .join_next()
                    .await
                    .expect("a piece")
                    .expect("no panic"),
                None
            );
        }
        assert_eq!(turns.run(&"calm".into(), || 7).await, Some(7));
        gate.wait();
        assert_eq!(pieces.join_all().await, [Some(()); MAX_WAITING]);
    }
}
