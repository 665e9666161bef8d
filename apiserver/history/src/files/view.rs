//! The history at one instant, and the scans that queries are made of. Recording and trimming go on
//! beside it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::segment::{Found, Segment};
use super::timeline::{self, Span};
use super::{Action, Filter, Keys, Readable, Record, time_text};

pub struct View {
    pub(super) segments: Vec<Arc<Segment>>,
    pub spans: Vec<Span>,
    keys: Arc<Keys>,
}

#[derive(Clone, Copy)]
pub enum When {
    Time(i64),
    Revision(i64),
}

/// A state of the cluster that the history has.
#[derive(Clone)]
pub struct Moment {
    segment: Arc<Segment>,
    pub revision: i64,
    pub time: i64,
}

/// A change, with the key's record before it.
pub struct Step<Side> {
    pub before: Option<Side>,
    pub after: Side,
}

impl View {
    pub(super) fn new(segments: Vec<Arc<Segment>>, keys: Arc<Keys>) -> View {
        let summaries: Vec<_> = segments.iter().map(|segment| segment.summary()).collect();
        View {
            spans: timeline::spans(&summaries),
            segments,
            keys,
        }
    }

    /// The namespaces that some part of the history lacks.
    pub fn shortened(&self) -> BTreeSet<&str> {
        self.spans
            .iter()
            .flat_map(|span| &self.segments[span.segment].left_out)
            .map(String::as_str)
            .collect()
    }

    /// What follows the last part that lacks this namespace.
    pub fn of_namespace(&self, namespace: &str) -> View {
        let lacks = |span: &&Span| self.segments[span.segment].left_out.contains(namespace);
        let first = self
            .spans
            .iter()
            .rfind(lacks)
            .map_or(0, |span| span.segment + 1);
        let rest = self.segments[first..]
            .iter()
            .filter(|segment| !segment.left_out.contains(namespace));
        View::new(rest.cloned().collect(), self.keys.clone())
    }

    /// The inner error says, for a user, why the history does not have it.
    pub fn moment(&self, when: When) -> io::Result<Result<Moment, String>> {
        let (Some(first), Some(last)) = (self.spans.first(), self.spans.last()) else {
            return Ok(Err("this server has recorded no history yet".to_owned()));
        };
        for (index, span) in self.spans.iter().enumerate().rev() {
            let next = self.spans.get(index + 1);
            let is_beyond = match when {
                When::Time(time) => time > span.until,
                When::Revision(revision) => revision > span.through,
            };
            let Some(moment) = self.within(span, when)? else {
                continue;
            };
            return Ok(match next {
                Some(next) if is_beyond && !next.is_joined => Err(format!(
                    "the history has a gap from {} to {}",
                    time_text(span.until),
                    time_text(next.since)
                )),
                None if is_beyond => Err(format!(
                    "the history ends at {}, revision {}",
                    time_text(last.until),
                    last.through
                )),
                _ => Ok(moment),
            });
        }
        Ok(Err(format!(
            "the history begins at {}, revision {}",
            time_text(first.since),
            first.after
        )))
    }

    /// Returns the revision and the time of the first record after a revision, unless a gap lies
    /// between them.
    pub fn first_after(&self, revision: i64) -> io::Result<Option<(i64, i64)>> {
        let Some(span) = self
            .spans
            .iter()
            .rfind(|span| (span.after..span.through).contains(&revision))
        else {
            return Ok(None);
        };
        let (segment, mut first) = (&self.segments[span.segment], None);
        for block in segment
            .changes()
            .filter(|block| segment.blocks[*block].head.through > revision)
        {
            segment.scan(
                block..block + 1,
                |record: &Record| record.revision > revision,
                |found| {
                    first.get_or_insert((found.record.revision, found.record.time));
                },
            )?;
            if first.is_some() {
                break;
            }
        }
        Ok(first)
    }

    /// The last state of a span that is not later than `when`.
    fn within(&self, span: &Span, when: When) -> io::Result<Option<Moment>> {
        let segment = &self.segments[span.segment];
        let start = segment.start;
        let is_reached = |revision: i64, time: i64| match when {
            When::Time(limit) => time <= limit,
            When::Revision(limit) => revision <= limit,
        };
        let mut last = None;
        for block in segment.changes().rev() {
            if last.is_none()
                && is_reached(
                    segment.blocks[block - 1].head.through,
                    segment.blocks[block].head.earliest,
                )
            {
                let is_wanted = |record: &Record| {
                    record.revision > span.after && is_reached(record.revision, record.time)
                };
                segment.scan(block..block + 1, is_wanted, |found| {
                    last = Some((found.record.revision, found.record.time))
                })?;
            }
        }
        // Where segments overlap, the earlier one has the states up to `after`.
        let has_snapshot = span.after <= start.revision && is_reached(start.revision, start.time);
        let Some((revision, time)) = last.or(has_snapshot.then_some((start.revision, start.time)))
        else {
            return Ok(None);
        };
        let time = if let When::Time(asked) = when {
            asked
        } else {
            time
        };
        Ok(Some(Moment {
            segment: segment.clone(),
            revision,
            time,
        }))
    }

    /// The records of one key, the newest first, `limit` at most. Where the history begins or goes
    /// on after a gap, there is one for what was found then: `Existed`, or `Deleted` without an
    /// author.
    pub fn of_key(&self, key: &[u8], limit: usize) -> io::Result<Vec<Found>> {
        let mut records: Vec<Found> = Vec::new();
        for span in self.spans.iter().rev() {
            let segment = &self.segments[span.segment];
            let mut own = VecDeque::new();
            if !span.is_joined {
                let record = Record {
                    key: key.to_vec().into(),
                    revision: span.after,
                    ..Record::default()
                };
                let record = Record {
                    action: Action::Deleted.into(),
                    ..record
                };
                let mut then = Found {
                    record,
                    segment: segment.clone(),
                    block: 0,
                    offset: 0,
                };
                segment.scan(
                    0..segment.snapshot_blocks,
                    |record| record.key == key,
                    |found| then = found,
                )?;
                then.record.time = span.since;
                own.push_back(then);
            }
            let is_wanted = |record: &Record| record.key == key && record.revision > span.after;
            segment.scan(segment.changes(), is_wanted, |found| {
                own.push_back(found);
                if own.len() > limit {
                    own.pop_front();
                }
            })?;
            for found in own.into_iter().rev() {
                if records
                    .last()
                    .is_some_and(|newer| is_no_news(newer, Some(&found)))
                {
                    records.pop();
                }
                records.push(found);
            }
            if records.len() > limit {
                break;
            }
        }
        if records.len() <= limit
            && records
                .last()
                .is_some_and(|oldest| is_no_news(oldest, None))
        {
            records.pop();
        }
        records.truncate(limit);
        Ok(records)
    }

    /// Returns the changes of a span that pass the filter and are wanted, in their order.
    pub fn steps(
        &self,
        span: &Span,
        filter: &Filter,
        is_wanted: impl Fn(&Record) -> bool,
    ) -> io::Result<Vec<Step<Found>>> {
        let segment = &self.segments[span.segment];
        let mut steps = Vec::new();
        let is_step = |record: &Record| {
            record.revision > span.after && filter.matches(record) && is_wanted(record)
        };
        for block in segment
            .changes()
            .filter(|block| filter.may_match(&segment.blocks[*block].head))
        {
            segment.scan(block..block + 1, is_step, |after| {
                steps.push(Step {
                    before: None,
                    after,
                })
            })?;
        }
        // Few changes are wanted, so a second pass for their keys costs less than to remember the
        // latest record of every key.
        let mut open = Vec::from_iter(
            steps
                .iter_mut()
                .filter(|step| step.after.record.action() != Action::Created),
        );
        let keys =
            HashSet::<Bytes>::from_iter(open.iter().map(|step| step.after.record.key.clone()));
        let (blocks, mut latest) = (
            0..open.last().map_or(0, |step| step.after.block + 1),
            HashMap::new(),
        );
        open.reverse();
        let link = |found: Found| {
            let step = open.pop_if(|step| {
                step.after.block == found.block && step.after.record == found.record
            });
            let before = latest.insert(found.record.key.clone(), found);
            if let Some(step) = step {
                step.before = before.filter(|before| !before.is_deleted());
            }
        };
        segment.scan(blocks, |record| keys.contains(&record.key), link)?;
        Ok(steps)
    }

    /// For each wanted key that still has a value in any file, one record with a value.
    pub fn one_of_each(&self, is_key: impl Fn(&[u8]) -> bool) -> io::Result<Vec<Found>> {
        let mut records = HashMap::new();
        for segment in &self.segments {
            let is_wanted = |record: &Record| record.length > 0 && is_key(&record.key);
            let keep = |found: Found| drop(records.insert(found.record.key.clone(), found));
            segment.scan(0..segment.blocks.len(), is_wanted, keep)?;
        }
        Ok(records.into_values().collect())
    }

    /// Hands over each one's index and value, in no particular order. A value that was forgotten,
    /// or whose key is lost, is left out.
    pub fn each_value(
        &self,
        records: &[&Readable],
        mut each: impl FnMut(usize, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let block_of = |index: &usize| (records[*index].segment.start.time, records[*index].block);
        let mut order: Vec<usize> = (0..records.len())
            .filter(|index| records[*index].record.length > 0)
            .collect();
        order.sort_by_key(block_of);
        for together in order.chunk_by(|left, right| block_of(left) == block_of(right)) {
            let Found { segment, block, .. } = &**records[together[0]];
            let values = segment.values(*block, &self.keys)?;
            for index in together {
                let Found { record, offset, .. } = &**records[*index];
                values
                    .get(*offset..offset + record.length as usize)
                    .map_or(Ok(()), |value| each(*index, value))?;
            }
        }
        Ok(())
    }
}

/// Whether a record only says, at the end of a gap, what the one before it had said.
fn is_no_news(found: &Found, before: Option<&Found>) -> bool {
    let is_from_snapshot = found.is_from_snapshot();
    match before.filter(|before| !before.is_deleted()) {
        Some(before) => {
            is_from_snapshot
                && !found.is_deleted()
                && before.record.revision == found.record.revision
        }
        None => is_from_snapshot && found.is_deleted(),
    }
}

impl Moment {
    /// The namespaces of which the history has nothing then.
    pub fn left_out(&self) -> &BTreeSet<String> {
        &self.segment.left_out
    }

    /// The record of each wanted key that existed then.
    pub fn state(&self, is_key: impl Fn(&[u8]) -> bool) -> io::Result<BTreeMap<Bytes, Found>> {
        let segment = &self.segment;
        let earlier = segment.blocks[segment.changes()]
            .partition_point(|block| block.head.through < self.revision);
        let end = segment
            .blocks
            .len()
            .min(segment.snapshot_blocks + earlier + 1);
        let mut state = BTreeMap::new();
        segment.scan(
            0..end,
            |record| record.revision <= self.revision && is_key(&record.key),
            |found| {
                match found.is_deleted() {
                    true => state.remove(&found.record.key),
                    false => state.insert(found.record.key.clone(), found),
                };
            },
        )?;
        Ok(state)
    }
}
