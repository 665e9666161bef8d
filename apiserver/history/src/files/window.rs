//! The part of the history that one reader may see. Values open only for records that a [`Window`]
//! has admitted.

use std::collections::{HashMap, HashSet};
use std::io;
use std::ops::Deref;

use bytes::Bytes;

use super::{Found, Record, Step, View};

pub struct Window {
    /// The first revision.
    since: i64,
    /// The first revision that is hidden in a segment, by the segment's start time.
    ends: HashMap<i64, i64>,
    /// If set, any other record is admitted without its value, like one that was forgotten.
    pub values: Option<Values>,
}

/// The values that a reader may open.
pub struct Values {
    /// All from this revision on.
    since: i64,
    /// The keys and revisions of earlier ones.
    earlier: HashSet<(Bytes, i64)>,
}

impl Values {
    /// Returns the values that wanted keys had at any time from the revision `since` on, and those
    /// that a change which `is_own` has written, replaced or deleted.
    pub fn since(
        view: &View,
        since: i64,
        is_key: impl Fn(&[u8]) -> bool,
        is_own: impl Fn(&Record) -> bool,
    ) -> io::Result<Values> {
        let mut values = Values {
            since,
            earlier: HashSet::new(),
        };
        for span in &view.spans {
            let (segment, mut latest) = (&view.segments[span.segment], HashMap::new());
            let each = |found: Found| {
                let (key, revision) = (&found.record.key, found.record.revision);
                let before = if found.is_deleted() {
                    latest.remove(key)
                } else {
                    latest.insert(key.clone(), revision)
                };
                if !found.is_from_snapshot() && (revision > since || is_own(&found.record)) {
                    before
                        .into_iter()
                        .chain([revision])
                        .for_each(|revision| values.add(key.clone(), revision));
                }
            };
            segment.scan(0..segment.blocks.len(), |record| is_key(&record.key), each)?;
            if span.through >= since {
                latest
                    .into_iter()
                    .for_each(|(key, revision)| values.add(key, revision));
            }
        }
        Ok(values)
    }

    pub fn add(&mut self, key: Bytes, revision: i64) {
        if revision < self.since {
            self.earlier.insert((key, revision));
        }
    }

    fn contains(&self, record: &Record) -> bool {
        record.revision >= self.since
            || self
                .earlier
                .contains(&(record.key.clone(), record.revision))
    }
}

/// A record that its reader may see.
#[derive(Clone)]
pub struct Readable(Found);

impl Deref for Readable {
    type Target = Found;

    fn deref(&self) -> &Found {
        &self.0
    }
}

/// Returns how many of the first records make a batch of `bytes`. Its last record may go beyond
/// that, so no batch is empty.
pub fn count_within<'r>(records: impl IntoIterator<Item = &'r Readable>, bytes: usize) -> usize {
    let mut taken = 0;
    let fits = |found: &&Readable| {
        let has_room = taken < bytes;
        taken += found.record.length as usize;
        has_room
    };
    records.into_iter().take_while(fits).count()
}

impl Window {
    pub fn whole() -> Window {
        Window {
            since: 0,
            ends: HashMap::new(),
            values: None,
        }
    }

    /// From the revision `since` on, except for what happened while the reader's rights were others
    /// than a restore has made them again. `is_grant` takes the keys that these rights depend on,
    /// which are in the cluster or in `namespaces`.
    ///
    /// A change of such a key was undone if the first snapshot after a later restore has an earlier
    /// revision of it. If that snapshot lacks one of the namespaces, nobody can tell, and all
    /// before it is hidden.
    pub fn of(
        view: &View,
        since: i64,
        namespaces: &[&str],
        is_grant: impl Fn(&[u8]) -> bool,
    ) -> io::Result<Window> {
        let (mut ends, mut restored) = (HashMap::new(), Vec::<HashMap<Bytes, i64>>::new());
        let mut is_unknown = false;
        for (index, span) in view.spans.iter().enumerate().rev() {
            let segment = &view.segments[span.segment];
            let start = segment.start;
            if is_unknown {
                ends.insert(start.time, 0);
                continue;
            }
            let before = index
                .checked_sub(1)
                .map(|before| view.segments[view.spans[before].segment].start);
            // The second: the same backup was restored again.
            let follows_restore =
                before.is_some_and(|it| it.store != start.store || start.follows == i64::MAX);
            if restored.is_empty() && !follows_restore {
                continue;
            }
            let (mut snapshot, mut end) = (HashMap::new(), i64::MAX);
            let blocks = if restored.is_empty() {
                segment.snapshot_blocks
            } else {
                segment.blocks.len()
            };
            let each = |found: Found| {
                let (key, revision) = (&found.record.key, found.record.revision);
                if found.is_from_snapshot() {
                    snapshot.insert(key.clone(), revision);
                } else if restored
                    .iter()
                    .any(|state| state.get(key).is_some_and(|then| *then < revision))
                {
                    end = end.min(revision);
                }
            };
            segment.scan(0..blocks, |record| is_grant(&record.key), each)?;
            let had_changed = |(key, then): (&Bytes, &i64)| {
                *then <= start.revision && snapshot.get(key) != Some(then)
            };
            ends.insert(
                start.time,
                if restored.iter().flatten().any(had_changed) {
                    0
                } else {
                    end
                },
            );
            if follows_restore {
                restored.push(snapshot);
                is_unknown = namespaces
                    .iter()
                    .any(|namespace| segment.left_out.contains(*namespace));
            }
        }
        Ok(Window {
            since,
            ends,
            values: None,
        })
    }

    pub fn admit(&self, mut found: Found) -> Option<Readable> {
        if self
            .values
            .as_ref()
            .is_some_and(|values| !values.contains(&found.record))
        {
            found.record.length = 0;
        }
        let end = self
            .ends
            .get(&found.segment.start.time)
            .copied()
            .unwrap_or(i64::MAX);
        (self.since..end)
            .contains(&found.record.revision)
            .then_some(Readable(found))
    }

    /// None unless both sides of the change may be seen.
    pub fn admit_step(&self, Step { before, after }: Step<Found>) -> Option<Step<Readable>> {
        let before = match before {
            Some(before) => Some(self.admit(before)?),
            None => None,
        };
        Some(Step {
            before,
            after: self.admit(after)?,
        })
    }

    /// Keeps the readable records among those of one key, which come newest first. A record that an
    /// object was absent after a gap is informative only beside an earlier record.
    pub fn admit_all(&self, records: Vec<Found>) -> Vec<Readable> {
        let count = records.len();
        let mut admitted: Vec<Readable> = records
            .into_iter()
            .filter_map(|found| self.admit(found))
            .collect();
        if admitted.len() < count {
            admitted.pop_if(|oldest| oldest.is_deleted() && oldest.is_from_snapshot());
        }
        admitted
    }
}
