//! Sets of completion indexes, in the form in which a Job's status keeps them: `1,3-5,7`.

use std::fmt;

/// Intervals with both ends, in order, none touching the next.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Indexes(Vec<(u32, u32)>);

impl Indexes {
    /// Reads what is below `limit`; what cannot be read is left out.
    pub fn parse(text: &str, limit: u32) -> Self {
        let interval = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (first.parse::<u32>().ok()?, last.parse::<u32>().ok()?);
            (first <= last && first < limit).then(|| (first, last.min(limit - 1)))
        };
        Self::from_intervals(text.split(',').filter_map(interval).collect())
    }

    fn from_intervals(mut intervals: Vec<(u32, u32)>) -> Self {
        intervals.sort_unstable();
        let mut joined: Vec<(u32, u32)> = Vec::with_capacity(intervals.len());
        for (first, last) in intervals {
            match joined.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => joined.push((first, last)),
            }
        }
        Self(joined)
    }

    /// With more indexes, in any order.
    pub fn with(&self, more: impl IntoIterator<Item = u32>) -> Self {
        Self::from_intervals(
            self.0
                .iter()
                .copied()
                .chain(more.into_iter().map(|index| (index, index)))
                .collect(),
        )
    }

    pub fn joined(&self, other: &Self) -> Self {
        Self::from_intervals(self.0.iter().chain(&other.0).copied().collect())
    }

    pub fn contains(&self, index: u32) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= index);
        after > 0 && self.0[after - 1].1 >= index
    }

    pub fn len(&self) -> usize {
        self.0
            .iter()
            .map(|(first, last)| (last - first) as usize + 1)
            .sum()
    }

    /// How many are in both.
    pub fn common(&self, other: &Self) -> usize {
        self.len() + other.len() - self.joined(other).len()
    }

    /// The first indexes below `limit` that are not in the set.
    pub fn missing(&self, limit: u32) -> impl Iterator<Item = u32> {
        let starts =
            std::iter::once(0).chain(self.0.iter().map(|(_, last)| last.saturating_add(1)));
        let ends = self.0.iter().map(|(first, _)| *first).chain([limit]);
        starts
            .zip(ends)
            .flat_map(move |(start, end)| start..end.min(limit))
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (first, last)) in self.0.iter().enumerate() {
            let comma = if number == 0 { "" } else { "," };
            match last - first {
                0 => write!(formatter, "{comma}{first}")?,
                // Two neighbours are written as two.
                1 => write!(formatter, "{comma}{first},{last}")?,
                _ => write!(formatter, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_and_read() {
        let cases = [
            ("", ""),
            ("1,3-5,7", "1,3-5,7"),
            ("5,4,3", "3-5"),
            ("1-2", "1,2"),
            ("x,2-1,6,9-20", "6,9"),
            ("10", ""),
        ];
        for (text, expected) in cases {
            assert_eq!(Indexes::parse(text, 10).to_string(), expected, "{text}");
        }
        let set = Indexes::parse("1,3-5", 10);
        assert_eq!(set.with([2, 0, 9]).to_string(), "0-5,9");
        assert_eq!((set.len(), set.common(&Indexes::parse("0-3", 10))), (4, 2));
        let members: Vec<_> = (0..10).filter(|index| set.contains(*index)).collect();
        assert_eq!(members, [1, 3, 4, 5]);
        assert_eq!(set.missing(8).collect::<Vec<_>>(), [0, 2, 6, 7]);
        assert_eq!(set.missing(2).collect::<Vec<_>>(), [0]);
        assert_eq!(Indexes::default().missing(3).collect::<Vec<_>>(), [0, 1, 2]);
    }
}
