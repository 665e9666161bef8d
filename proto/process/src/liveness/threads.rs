//! Finds a thread that is blocked while the others of its process go on responding.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::sync::mpsc;

use super::work::{Pending, Work};

/// However often `/livez` is requested, an event loop is woken no more often.
const BETWEEN_PINGS: Duration = Duration::from_secs(1);

static EVENT_LOOPS: Mutex<Vec<(Arc<Work>, mpsc::Sender<Pending>)>> = Mutex::new(Vec::new());
static WORKERS: Mutex<Vec<Worker>> = Mutex::new(Vec::new());

/// Never returns. A thread that has a runtime of its own runs this to show that it takes up new tasks.
pub async fn event_loop(what: &'static str) {
    let (sender, mut pings) = mpsc::channel(1);
    EVENT_LOOPS.lock().push((Work::new(what), sender));
    while pings.recv().await.is_some() {}
}

pub(super) fn ping_event_loops() {
    EVENT_LOOPS.lock().retain(|(work, pings)| !work.is_idle_for(BETWEEN_PINGS) || pings.try_send(work.begin()).is_ok());
}

/// A ping cannot be sent to one worker of a multi-thread runtime. Its metrics tell instead, which it publishes whenever it parks
/// or unparks, and after every few dozen tasks.
struct Worker {
    metrics: RuntimeMetrics,
    index: usize,
    published: (u64, Duration),
    work: Arc<Work>,
    running: Option<Pending>,
}

/// Takes the current runtime as that of the process.
pub fn watch_workers() {
    let metrics = Handle::current().metrics();
    let worker = |index| {
        let work = Work::new("a worker thread");
        Worker { metrics: metrics.clone(), index, published: Default::default(), work, running: None }
    };
    *WORKERS.lock() = (0..metrics.num_workers()).map(worker).collect();
}

pub(super) fn sample_workers() {
    for worker in WORKERS.lock().iter_mut() {
        let parks_and_unparks = worker.metrics.worker_park_unpark_count(worker.index);
        let published = (parks_and_unparks, worker.metrics.worker_total_busy_duration(worker.index));
        if std::mem::replace(&mut worker.published, published) != published {
            worker.running = parks_and_unparks.is_multiple_of(2).then(|| worker.work.begin());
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
            if WORKERS.lock().iter().filter(|worker| worker.running.is_some()).count() == count {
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
