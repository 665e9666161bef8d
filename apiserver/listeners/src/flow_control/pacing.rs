//! Keeps a busy tenant's requests from standing in front of everybody else's on a worker thread.
//!
//! Seats bound how many requests execute, but a thread runs its ready tasks in turn, so a request
//! that arrives behind two hundred of a flood waits for all their CPU time, at each of its steps.
//! Therefore the steps of a busy tenant's requests run one after the other, and after each slice of
//! time the thread first looks for other work. Each tenant has its own queue, because one that
//! sends a request at a time can count as busy too. Nothing waits while the thread is idle.

use std::cell::RefCell;
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// Long enough for calls to the store to be batched, and short beside a request's latency.
const SLICE: Duration = Duration::from_micros(500);

thread_local! {
    /// When the slice of each tenant's bucket began. The mutex is fair, so it is the queue too.
    static TURNS: RefCell<HashMap<usize, Arc<Mutex<Instant>>>> = RefCell::default();
}

/// Runs a request, each step in its turn if it is of the busy tenant in `bucket`. Pacing only the
/// start would not do: requests that waited for one response of the store all go on at once.
pub(crate) async fn paced<Output>(
    bucket: Option<usize>,
    mut work: Pin<&mut impl Future<Output = Output>>,
) -> Output {
    let Some(bucket) = bucket else {
        return work.await;
    };
    loop {
        take_turn(bucket).await;
        if let Poll::Ready(output) = futures::poll!(work.as_mut()) {
            return output;
        }
        // Until `work` wakes the task.
        futures::pending!();
    }
}

async fn take_turn(bucket: usize) {
    let new = || Arc::new(Mutex::new(Instant::now()));
    let turn = TURNS.with_borrow_mut(|turns| turns.entry(bucket).or_insert_with(new).clone());
    let mut slice_began = turn.lock().await;
    if slice_began.elapsed() >= SLICE {
        // Tokio polls for I/O before it comes back to a task that has yielded.
        tokio::task::yield_now().await;
        *slice_began = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_busy_tenant_does_not_wait_for_the_flood_of_another() {
        let (order, mut requests) = (
            Arc::new(parking_lot::Mutex::new(Vec::new())),
            tokio::task::JoinSet::new(),
        );
        let mut store = Vec::new();
        for bucket in [0; 40].into_iter().chain([1]) {
            let (order, (ask, asked), (respond, response)) =
                (order.clone(), oneshot::channel(), oneshot::channel());
            let request = async move {
                ask.send(()).unwrap();
                response.await.unwrap();
                // Stands for a step that uses up a slice.
                std::thread::sleep(SLICE);
                order.lock().push(bucket);
            };
            requests.spawn(async move { paced(Some(bucket), std::pin::pin!(request)).await });
            asked.await.unwrap();
            store.push(respond);
        }
        store
            .into_iter()
            .for_each(|respond| respond.send(()).unwrap());
        requests.join_all().await;
        let order = order.lock();
        assert!(order[..5].contains(&1), "{order:?}");
    }
}
