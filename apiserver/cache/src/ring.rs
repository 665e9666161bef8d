//! The recent events of one kind, bounded in number, in bytes and in age. Watchers are cursors into
//! it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Entry, Event};

pub(super) const MAX_EVENTS: usize = 16 * 1024;
/// The bytes of earlier states that the events may keep alive.
const MAX_BYTES: usize = 16 << 20;
/// Upstream's watch cache aims at 75 seconds, and its store keeps five minutes.
const MAX_AGE: Duration = Duration::from_secs(300);
/// The last events stay whatever their age, as upstream's last 100 do, so that a watcher of a quiet
/// kind can resume after a long time.
const LASTING_EVENTS: usize = 100;
const LASTING_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Ring {
    events: VecDeque<Arc<Event>>,
    /// The sequence number of the first event.
    base: u64,
    /// Every change after this revision is in the ring.
    floor: i64,
    bytes: usize,
    /// The ring's heads at calls of [`Ring::expire`], oldest first. They spare each event a look at
    /// the clock.
    marks: VecDeque<(Instant, u64)>,
}

/// The cursor points to what is no longer in the ring.
#[derive(Debug, PartialEq)]
pub(super) struct TooOld {
    pub floor: i64,
}

/// The states that were written by events which have left the ring.
pub(super) type Aged = Vec<Arc<Entry>>;

impl Ring {
    /// Returns the sequence number that the next event will have.
    pub fn head(&self) -> u64 {
        self.base + self.events.len() as u64
    }

    pub fn push(&mut self, events: Vec<Event>) -> Aged {
        for event in events {
            self.bytes += event.cost();
            self.events.push_back(Arc::new(event));
        }
        self.pop_while(|ring| {
            ring.events.len() > MAX_EVENTS || (ring.bytes > MAX_BYTES && ring.events.len() > 1)
        })
    }

    /// Drops the events that were already there at a call [`MAX_AGE`] ago.
    pub fn expire(&mut self, now: Instant) -> Aged {
        if self.exceeds_lasting()
            && self
                .marks
                .back()
                .is_none_or(|(_, head)| *head < self.head())
        {
            self.marks.push_back((now, self.head()));
        }
        let mut old_before = 0;
        while let Some((_, head)) = self.marks.pop_front_if(|(at, _)| now - *at >= MAX_AGE) {
            old_before = head;
        }
        let aged = self.pop_while(|ring| ring.base < old_before && ring.exceeds_lasting());
        self.events.shrink_to(2 * self.events.len());
        aged
    }

    fn exceeds_lasting(&self) -> bool {
        self.events.len() > LASTING_EVENTS || self.bytes > LASTING_BYTES
    }

    fn pop_while(&mut self, is_due: impl Fn(&Ring) -> bool) -> Aged {
        let mut aged = Vec::new();
        while is_due(self)
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.cost();
            self.base += 1;
            self.floor = oldest.revision;
            aged.extend(oldest.current.clone());
        }
        aged
    }

    /// Drops all events. Every cursor is then too old, also one at the head, so that its watcher
    /// notices the gap.
    pub fn reset(&mut self, floor: i64) {
        *self = Ring {
            base: self.head() + 1,
            floor,
            ..Ring::default()
        };
    }

    /// Returns the cursor from which all changes after `revision` follow.
    pub fn cursor_after(&self, revision: i64) -> Result<u64, TooOld> {
        if revision < self.floor {
            return Err(TooOld { floor: self.floor });
        }
        Ok(self.base
            + self
                .events
                .partition_point(|event| event.revision <= revision) as u64)
    }

    /// Appends up to `limit` events from the cursor on.
    pub fn read(
        &self,
        cursor: u64,
        limit: usize,
        events: &mut Vec<Arc<Event>>,
    ) -> Result<(), TooOld> {
        let Some(skip) = cursor.checked_sub(self.base) else {
            return Err(TooOld { floor: self.floor });
        };
        events.extend(self.events.iter().skip(skip as usize).take(limit).cloned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use apiserver_registry::Kind;

    use super::*;
    use crate::decode;

    fn deletions(revisions: std::ops::RangeInclusive<i64>, length: usize) -> Vec<Event> {
        let stored = format!(
            r#"{{"metadata":{{}},"data":{{"a":"{}"}}}}"#,
            "x".repeat(length)
        );
        let entry = Arc::new(
            decode(
                &Kind::new("", "v1", "ConfigMap", "configmaps"),
                "a/b",
                stored.as_bytes(),
                1,
            )
            .unwrap(),
        );
        revisions
            .map(|revision| Event::new(revision, None, Some(entry.clone())))
            .collect()
    }

    #[test]
    fn old_events_expire_except_a_few_small_ones() {
        let (mut ring, start) = (Ring::default(), Instant::now());
        ring.push(deletions(1..=1000, 10));
        ring.expire(start);
        ring.push(deletions(1001..=1010, 1 << 20));
        ring.expire(start + MAX_AGE / 2);
        assert_eq!(ring.floor, 0);
        ring.expire(start + MAX_AGE);
        assert_eq!(ring.floor, 1000, "only the first events are old");
        ring.expire(start + 2 * MAX_AGE);
        assert_eq!((ring.floor, ring.bytes), (1010, 0));
        assert_eq!(
            ring.cursor_after(1010),
            Ok(ring.head()),
            "a watcher that has seen everything can resume"
        );

        ring.push(deletions(1011..=2000, 10));
        ring.expire(start + 3 * MAX_AGE);
        ring.expire(start + 9 * MAX_AGE);
        assert_eq!(ring.floor, 1900);
    }
}
