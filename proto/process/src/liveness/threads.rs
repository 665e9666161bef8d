//! Finds a thread that is blocked while the others of its process go on responding.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::sync::mpsc;

use super::work::{Pending, Work};

/// An event loop is pinged at most once in this time, however often `/livez` is requested.
const MIN_PING_INTERVAL: Duration = Duration::from_secs(1);

/// The monitored event loops, each with the channel on which it receives pings.
static EVENT_LOOPS: Mutex<Vec<(Arc<Work>, mpsc::Sender<Pending>)>> = Mutex::new(Vec::new());
static WORKERS: Mutex<Vec<Worker>> = Mutex::new(Vec::new());

/// Registers the current thread's event loop for liveness checks and consumes its pings. It never
/// returns.
pub async fn event_loop(what: &'static str) {
    let (sender, mut pings) = mpsc::channel(1);
    EVENT_LOOPS.lock().push((Work::new(what), sender));
    while pings.recv().await.is_some() {}
}

/// Pings each event loop that is due, and forgets those that have ended. A ping counts as pending
/// work until it is received.
pub(super) fn ping_event_loops() {
    EVENT_LOOPS.lock().retain(|(work, pings)| {
        !work.is_idle_for(MIN_PING_INTERVAL) || pings.try_send(work.begin()).is_ok()
    });
}

/// Tracks one worker thread of the multi-thread runtime. A single worker cannot be pinged, so its
/// progress is read from the metrics that it publishes whenever it parks or unparks, and after
/// every few dozen tasks.
struct Worker {
    metrics: RuntimeMetrics,
    index: usize,
    published: (u64, Duration),
    work: Arc<Work>,
    running: Option<Pending>,
}

/// Registers the current runtime's worker threads for liveness checks.
pub fn watch_workers() {
    let metrics = Handle::current().metrics();
    let worker = |index| {
        let work = Work::new("a worker thread");
        Worker {
            metrics: metrics.clone(),
            index,
            published: Default::default(),
            work,
            running: None,
        }
    };
    *WORKERS.lock() = (0..metrics.num_workers()).map(worker).collect();
}

/// Records progress for each worker thread whose metrics have changed. A worker that is not parked
/// counts as pending work.
pub(super) fn sample_workers() {
    for worker in WORKERS.lock().iter_mut() {
        let parks_and_unparks = worker.metrics.worker_park_unpark_count(worker.index);
        let published = (
            parks_and_unparks,
            worker.metrics.worker_total_busy_duration(worker.index),
        );
        if std::mem::replace(&mut worker.published, published) != published {
            worker.running = parks_and_unparks
                .is_multiple_of(2)
                .then(|| worker.work.begin());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn a_blocked_worker_is_pending_and_a_parked_one_is_not() {
        let until_pending = |count| loop {
            sample_workers();
            if WORKERS
                .lock()
                .iter()
                .filter(|worker| worker.running.is_some())
                .count()
                == count
            {
                break;
            }
            std::thread::yield_now();
        };
        watch_workers();
        // A worker publishes nothing before it has parked once.
        while (0..3).any(|worker| Handle::current().metrics().worker_park_count(worker) == 0) {
            std::thread::yield_now();
        }
        let (release, blocked) = std::sync::mpsc::channel::<()>();
        tokio::spawn(async move { blocked.recv() });
        until_pending(1);
        drop(release);
        until_pending(0);
        WORKERS.lock().clear();
    }
}
