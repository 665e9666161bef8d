//! A question that many have at once: all who wait at one moment share one response.
//!
//! While a question is under way the next ones gather, and share the next: nobody is given a
//! response to what was asked before they came.

use tokio::sync::{mpsc, oneshot};

use crate::rejection::Rejection;

/// How many callers can be queued. Further ones get `TooManyRequests`.
const MAX_WAITING: usize = 65_536;

/// Lets concurrent callers share one run of a query. Each gets the result of a run that began after
/// its call.
pub struct Gate<T> {
    waiters: mpsc::Sender<oneshot::Sender<T>>,
}

pub type Waiters<T> = mpsc::Receiver<oneshot::Sender<T>>;

impl<T> Gate<T> {
    /// Returns a gate and its queue of waiters, which must be passed to [`serve`].
    pub fn new() -> (Self, Waiters<T>) {
        let (waiters, queue) = mpsc::channel(MAX_WAITING);
        (Self { waiters }, queue)
    }

    /// Waits for the result of a query that starts after this call.
    pub async fn ask(&self) -> Result<T, Rejection> {
        self.enqueue()?.await.map_err(|_| Rejection::Stopped)
    }

    /// Joins the next run of the query, and returns a receiver for its result. Unlike
    /// [`Self::ask`], the wait does not borrow the gate.
    pub fn enqueue(&self) -> Result<oneshot::Receiver<T>, Rejection> {
        let (waiter, response) = oneshot::channel();
        self.waiters
            .try_send(waiter)
            .map_err(|_| Rejection::TooManyRequests)?;
        Ok(response)
    }
}

/// Runs `query` once for each batch of waiters, under supervision, until the gate is dropped.
pub async fn serve<T: Clone, F: Future<Output = T>>(
    mut waiters: Waiters<T>,
    query: impl Fn() -> F,
) {
    keelson_process::supervised!("read-quorum", serve_rounds(&mut waiters, &query)).await
}

/// Repeatedly takes all queued waiters, runs `query` once, and sends each of them the result.
async fn serve_rounds<T: Clone, F: Future<Output = T>>(
    waiters: &mut Waiters<T>,
    query: &impl Fn() -> F,
) {
    let mut round = Vec::new();
    while waiters.recv_many(&mut round, MAX_WAITING).await > 0 {
        let response = query().await;
        for waiter in round.drain(..) {
            // The caller may have been cancelled.
            let _ = waiter.send(response.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn whoever_comes_while_a_question_is_under_way_waits_for_the_next() {
        let (gate, waiters) = Gate::new();
        let (put, may_end) = (Arc::new(AtomicU32::new(0)), Arc::new(Semaphore::new(0)));
        let (counted, end) = (put.clone(), may_end.clone());
        let serving = tokio::spawn(serve(waiters, move || {
            let number = counted.fetch_add(1, Ordering::SeqCst) + 1;
            let end = end.clone();
            async move {
                end.acquire().await.expect("open").forget();
                number
            }
        }));
        let first = gate.enqueue().expect("room");
        while put.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let (second, third) = (gate.enqueue().expect("room"), gate.enqueue().expect("room"));
        may_end.add_permits(2);
        assert_eq!(
            (first.await, second.await, third.await),
            (Ok(1), Ok(2), Ok(2))
        );
        drop(gate);
        serving.await.expect("it ends with its gate");
    }
}
