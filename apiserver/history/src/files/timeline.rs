//! How segments join: which revisions are read from which, and where the gaps are. Those from other
//! servers may overlap.

use serde::{Deserialize, Serialize};

use super::Start;

/// What a segment covers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Summary {
    pub start: Start,
    pub through: i64,
    pub until: i64,
    pub bytes: u64,
}

/// The part of a segment that no earlier one has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Span {
    /// Its index among the summaries.
    pub segment: usize,
    /// The revisions after this one, up to and including `through`.
    pub after: i64,
    pub through: i64,
    pub since: i64,
    pub until: i64,
    /// Nothing is missing between the span before it and this one.
    pub is_joined: bool,
}

/// `summaries` are in the order of their start times.
pub fn spans(summaries: &[Summary]) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for (
        segment,
        &Summary {
            start,
            through,
            until,
            ..
        },
    ) in summaries.iter().enumerate()
    {
        let joins = |last: &&mut Span| {
            summaries[last.segment].start.store == start.store && start.follows <= last.through
        };
        let (after, is_joined) = match spans.last_mut().filter(joins) {
            Some(last) if through <= last.through => {
                last.until = last.until.max(until);
                continue;
            }
            Some(last) => (last.through, true),
            None => (start.revision, false),
        };
        spans.push(Span {
            segment,
            after,
            through,
            since: start.time,
            until,
            is_joined,
        });
    }
    spans
}

/// The times between which nothing is known.
pub fn gaps(spans: &[Span]) -> impl Iterator<Item = (i64, i64)> {
    let breaks = spans.windows(2).filter(|pair| !pair[1].is_joined);
    breaks.map(|pair| (pair[0].until.min(pair[1].since), pair[1].since))
}

/// Whether the history would begin earlier, or have less of a gap, with another server's segment.
pub fn is_useful(own: &[Summary], other: &Summary) -> bool {
    let missing = |summaries: &[Summary]| {
        let spans = spans(summaries);
        // A gap counts even if it is too short for the clocks to tell.
        let gaps: i64 = gaps(&spans).map(|(from, to)| to - from + 1).sum();
        spans
            .first()
            .map_or(i64::MAX, |first| first.since.saturating_add(gaps))
    };
    let mut with = own.to_vec();
    with.insert(
        own.partition_point(|summary| summary.start.time <= other.start.time),
        *other,
    );
    // The newest segment stays the one that this server appends to.
    own.last()
        .is_some_and(|newest| other.start.time < newest.start.time)
        && missing(&with) < missing(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A revision every microsecond.
    fn segment(store: u64, revision: i64, through: i64) -> Summary {
        Summary {
            start: Start {
                store,
                revision,
                time: revision,
                follows: revision,
            },
            through,
            until: through,
            bytes: 0,
        }
    }

    fn read(summaries: &[Summary]) -> Vec<(usize, i64, i64, bool)> {
        spans(summaries)
            .iter()
            .map(|span| (span.segment, span.after, span.through, span.is_joined))
            .collect()
    }

    #[test]
    fn each_revision_is_read_once_and_a_restore_is_a_gap() {
        let all = [
            segment(1, 10, 30),
            segment(1, 15, 20),
            segment(1, 25, 40),
            segment(1, 50, 60),
            segment(2, 60, 70),
        ];
        assert_eq!(
            read(&all),
            [
                (0, 10, 30, false),
                (2, 30, 40, true),
                (3, 50, 60, false),
                (4, 60, 70, false)
            ]
        );
        assert_eq!(gaps(&spans(&all)).collect::<Vec<_>>(), [(40, 50), (60, 60)]);
    }

    #[test]
    fn a_segment_is_copied_only_for_what_is_missing() {
        let own = [segment(1, 10, 20), segment(1, 50, 60)];
        for (other, expected) in [
            (segment(1, 5, 12), true),
            (segment(1, 12, 18), false),
            (segment(1, 12, 30), true),
            (segment(1, 30, 90), true),
            (segment(1, 10, 20), false),
            (segment(1, 55, 90), false),
        ] {
            assert_eq!(is_useful(&own, &other), expected, "{other:?}");
        }
    }
}
