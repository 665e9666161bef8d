//! The iterators that spread a backup's work over threads. It has only what rustic_core calls.
//!
//! The crate `pariter` hands each file through about ten threads, which costs a small file more
//! than reading and encrypting it. This crate uses other threads only while the items are slow,
//! such as large files or those of a cold disk.

#![forbid(unsafe_code)]

use std::collections::VecDeque;
use std::iter::Fuse;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{Scope, available_parallelism};
use std::time::{Duration, Instant};

/// The number of items whose times are added up.
const WINDOW: u32 = 64;
/// The time that the items of one window may take and still run on the consumer's thread.
const WINDOW_TIME: Duration = Duration::from_micros(100).saturating_mul(WINDOW);

pub trait IteratorExt: Iterator + Sized {
    /// Returns the iterator as it is. rustic_core's stages already run on threads of their own.
    fn readahead_scoped(self, _: &Scope<'_, '_>) -> Self {
        self
    }

    /// Maps the items in their order, with a worker for each CPU. At most two items for each worker
    /// are under way.
    fn parallel_map_scoped<'scope, F, O>(
        self,
        scope: &'scope Scope<'scope, '_>,
        work: F,
    ) -> ParallelMap<Self, F, O>
    where
        Self::Item: Send + 'scope,
        F: FnMut(Self::Item) -> O + Clone + Send + 'scope,
        O: Send + 'scope,
    {
        let (workers, (jobs, queue)) = (
            available_parallelism().map_or(1, usize::from),
            channel::<Job<_, O>>(),
        );
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..workers {
            let (queue, mut work) = (queue.clone(), work.clone());
            let next_job = move || queue.lock().ok()?.recv().ok();
            scope.spawn(move || {
                for (item, reply) in std::iter::from_fn(next_job) {
                    // The consumer stops at its first error, and then nobody waits for the rest.
                    let _ = reply.send(timed(&mut work, item));
                }
            });
        }
        let (pending, pace) = Default::default();
        ParallelMap {
            items: self.fuse(),
            work,
            jobs,
            pending,
            max_pending: 2 * workers,
            pace,
        }
    }
}

impl<I: Iterator> IteratorExt for I {}

type Job<Item, O> = (Item, Sender<(O, Duration)>);

pub struct ParallelMap<I: Iterator, F, O> {
    items: Fuse<I>,
    work: F,
    jobs: Sender<Job<I::Item, O>>,
    /// The results that workers owe, in the order of their items.
    pending: VecDeque<Receiver<(O, Duration)>>,
    max_pending: usize,
    pace: Pace,
}

fn timed<Item, O>(work: impl FnOnce(Item) -> O, item: Item) -> (O, Duration) {
    let began = Instant::now();
    (work(item), began.elapsed())
}

impl<I: Iterator, F: FnMut(I::Item) -> O, O> Iterator for ParallelMap<I, F, O> {
    type Item = O;

    fn next(&mut self) -> Option<O> {
        while !self.pace.is_quick
            && self.pending.len() < self.max_pending
            && let Some(item) = self.items.next()
        {
            let (reply, result) = channel();
            // If no worker is left, the reply is dropped with the job, and waiting for it fails.
            let _ = self.jobs.send((item, reply));
            self.pending.push_back(result);
        }
        let (output, took) = match self.pending.pop_front() {
            Some(result) => result.recv().expect("a worker has panicked"),
            None => timed(&mut self.work, self.items.next()?),
        };
        self.pace.note(took);
        Some(output)
    }
}

/// Whether the recent items were too quick to be worth a worker. It takes a whole window to say so,
/// and one slow item to deny it.
#[derive(Default)]
struct Pace {
    is_quick: bool,
    items: u32,
    spent: Duration,
}

impl Pace {
    fn note(&mut self, took: Duration) {
        self.items += 1;
        self.spent += took;
        if self.items == WINDOW || self.spent > WINDOW_TIME {
            *self = Pace {
                is_quick: self.spent <= WINDOW_TIME,
                ..Pace::default()
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::thread::{current, scope};

    use super::*;

    #[test]
    fn the_pace_is_quick_after_a_window_and_slow_after_one_item() {
        let mut pace = Pace::default();
        let mut after = |items: u32, each: Duration| {
            (0..items).for_each(|_| pace.note(each));
            pace.is_quick
        };
        let quick = WINDOW_TIME / WINDOW;
        assert!(!after(WINDOW - 1, quick));
        assert!(after(1, quick));
        assert!(!after(1, 2 * WINDOW_TIME));
        assert!(!after(3 * WINDOW, 2 * quick));
    }

    #[test]
    fn the_order_and_the_bound_hold_when_the_pace_changes() {
        scope(|scope| {
            let (taken, consumer) = (Cell::new(0), current().id());
            let items = (0..1000).inspect(|_| taken.set(taken.get() + 1));
            let mut map =
                items.parallel_map_scoped(scope, move |item| (item, current().id() == consumer));
            let mut inline = Vec::new();
            for expected in 0..1000 {
                let has_pending = !map.pending.is_empty();
                map.pace.is_quick = expected % 500 >= 7;
                let runs_inline = map.pace.is_quick && !has_pending;
                assert_eq!(map.next(), Some((expected, runs_inline)));
                assert!(taken.get() - expected <= map.max_pending);
                inline.push(runs_inline);
            }
            assert_eq!(
                (map.next(), inline[0], inline[499], inline[500]),
                (None, false, true, false)
            );
        });
    }

    #[test]
    fn a_panic_of_the_workers_reaches_the_consumer() {
        let all_fail = || {
            scope(|scope| {
                (0..1000)
                    .parallel_map_scoped(scope, |_| -> u8 { panic!("broken") })
                    .count()
            })
        };
        assert!(std::panic::catch_unwind(all_fail).is_err());
    }
}
