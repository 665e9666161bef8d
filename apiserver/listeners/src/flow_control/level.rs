//! A priority level at work: requests wait here for the seats that [`Queues`] grants, and give them
//! back when they are dropped.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::metrics::Series;
use super::queues::{Arrival, Demand, Grant, Queues, Shape, Ticket};

type Waiter = (Arc<Series>, oneshot::Sender<Seats>);

pub(super) struct Level(Mutex<Queues<Waiter>>);

/// The seats of a request that is executing.
pub(crate) struct Seats {
    /// None: the request is exempt, and only counted.
    held: Option<(Arc<Level>, Grant)>,
    series: Arc<Series>,
    since: Instant,
}

impl Seats {
    pub(super) fn exempt(series: &Arc<Series>) -> Seats {
        Seats::new(None, series.clone(), Instant::now())
    }

    fn new(held: Option<(Arc<Level>, Grant)>, series: Arc<Series>, since: Instant) -> Seats {
        let seats = Seats {
            held,
            series,
            since,
        };
        seats.series.dispatched.inc();
        seats.series.executing.inc();
        seats.series.executing_seats.inc_by(seats.count());
        seats
    }

    fn count(&self) -> i64 {
        self.held
            .as_ref()
            .map_or(1, |(_, grant)| grant.seats.into())
    }

    /// The bucket of the tenant that holds the seats, if it is busy.
    pub fn busy_tenant(&self) -> Option<usize> {
        self.held
            .as_ref()
            .and_then(|(_, grant)| grant.is_busy.then_some(grant.bucket))
    }
}

impl Drop for Seats {
    fn drop(&mut self) {
        self.series.executing.dec();
        self.series.executing_seats.dec_by(self.count());
        if let Some((level, grant)) = self.held.take() {
            level.change(|queues, now| {
                queues.release(grant, now.saturating_duration_since(self.since), now)
            });
        }
    }
}

/// A request in a queue. It leaves the queue when its client goes or its time is over.
struct Queued<'a> {
    level: &'a Arc<Level>,
    series: &'a Series,
    ticket: Ticket,
    since: Instant,
    /// Why it was not executed, if it is dropped now.
    rejection: Option<&'static str>,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.series.in_queue.dec();
        let waited = self.since.elapsed().as_secs_f64();
        match self.rejection {
            Some(reason) => {
                self.series.count_rejection(reason, waited);
                self.level.change(|queues, _| queues.cancel(self.ticket));
            }
            None => self.series.waited.observe(waited),
        }
    }
}

impl Level {
    pub fn new(shape: Shape) -> Arc<Level> {
        Arc::new(Level(Mutex::new(Queues::new(shape, Instant::now()))))
    }

    /// None: the request is rejected, at once or after `wait_limit`.
    pub async fn enter(
        self: &Arc<Level>,
        demand: Demand,
        series: &Arc<Series>,
        wait_limit: Duration,
    ) -> Option<Seats> {
        let (now, mut granted) = (Instant::now(), None);
        let waiter = || {
            let (sender, receiver) = oneshot::channel();
            granted = Some(receiver);
            (series.clone(), sender)
        };
        let arrival = self.0.lock().arrive(demand, now, waiter);
        let ticket = match arrival {
            Arrival::Granted(grant) => {
                series.waited.observe(0.0);
                return Some(Seats::new(Some((self.clone(), grant)), series.clone(), now));
            }
            Arrival::Rejected(reason) => {
                series.count_rejection(reason, 0.0);
                return None;
            }
            Arrival::Queued(ticket) => ticket,
        };
        series.in_queue.inc();
        let mut queued = Queued {
            level: self,
            series,
            ticket,
            since: now,
            rejection: Some("cancelled"),
        };
        let seats = tokio::time::timeout(wait_limit, granted.as_mut()?)
            .await
            .ok()
            .and_then(Result::ok);
        queued.rejection = seats.is_none().then_some("time-out");
        seats
    }

    pub fn reshape(self: &Arc<Level>, shape: Shape) {
        self.change(|queues, _| queues.reshape(shape));
    }

    pub fn set_borrowed(self: &Arc<Level>, seats: u32) {
        self.change(|queues, _| queues.set_borrowed(seats));
    }

    pub fn take_peak(&self) -> u32 {
        self.0.lock().take_peak()
    }

    /// Every change may make room for requests that wait.
    fn change(self: &Arc<Level>, change: impl FnOnce(&mut Queues<Waiter>, Instant)) {
        let now = Instant::now();
        let ready: Vec<(Grant, Waiter)> = {
            let mut queues = self.0.lock();
            change(&mut queues, now);
            std::iter::from_fn(|| queues.next(now)).collect()
        };
        // Outside the lock: seats whose request has just gone are dropped here, which comes back to
        // this function.
        for (grant, (series, sender)) in ready {
            drop(sender.send(Seats::new(Some((self.clone(), grant)), series, now)));
        }
    }
}
