//! Where the log's entries lie on the disk. Pure but for the files that it holds open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use keelson_grpc::raft::JournalFrame;

use super::files::File;

/// One open file of the journal.
pub struct Segment {
    pub name: String,
    pub file: Arc<dyn File>,
    pub salt: u32,
    /// The file's preallocated size in bytes.
    pub size: u64,
}

/// The position on disk of the frame that holds a run of entries.
#[derive(Clone)]
pub struct Location {
    pub segment: Arc<Segment>,
    pub offset: u64,
    /// The size of the whole frame in bytes.
    pub size: usize,
    /// How many of the run's entries have not been truncated.
    pub count: u64,
}

/// Maps log indexes to the frames on disk that hold their entries.
#[derive(Default)]
pub struct Index {
    /// The runs, keyed by the index of their first entry.
    runs: BTreeMap<u64, Location>,
    /// The segments, oldest first. The last one is being written.
    pub segments: VecDeque<Arc<Segment>>,
}

impl Index {
    /// Applies a frame's truncation, new entries and purge to the index. The frame is at `offset`
    /// in `segment`.
    pub fn apply(
        &mut self,
        frame: &JournalFrame,
        segment: &Arc<Segment>,
        offset: u64,
        size: usize,
    ) {
        if let Some(from) = frame.truncate_from {
            self.runs.split_off(&from);
            if let Some((first, location)) = self.runs.iter_mut().next_back() {
                location.count = location.count.min(from - first);
            }
        }
        for run in frame.runs.iter().filter(|run| run.count > 0) {
            let location = Location {
                segment: segment.clone(),
                offset,
                size,
                count: run.count,
            };
            self.runs.insert(run.first, location);
        }
        if let Some(purged) = &frame.purged {
            while let Some(oldest) = self.runs.first_entry()
                && oldest.key() + oldest.get().count <= purged.index.saturating_add(1)
            {
                oldest.remove();
            }
        }
    }

    /// The index of the oldest entry on the disk.
    pub fn first(&self) -> Option<u64> {
        self.runs.keys().next().copied()
    }

    /// Returns the index of the last entry on disk, the first index of its run, and the run's
    /// location.
    pub fn last(&self) -> Option<(u64, u64, Location)> {
        let (first, location) = self.runs.iter().next_back()?;
        Some((first + location.count - 1, *first, location.clone()))
    }

    /// Returns the first index and the location of the run that holds entry `index`, or of the next
    /// run if none holds it.
    pub fn at(&self, index: u64) -> Option<(u64, Location)> {
        let around = self
            .runs
            .range(..=index)
            .next_back()
            .filter(|(first, location)| index < **first + location.count);
        let found = around.or_else(|| self.runs.range(index..).next());
        found.map(|(first, location)| (*first, location.clone()))
    }

    /// Returns the index of the last entry that lies before the newest segments that have `bytes`
    /// together.
    pub fn last_beyond(&self, bytes: u64) -> Option<u64> {
        let mut newer_bytes = 0;
        let newest = self.segments.iter().rev().take_while(|segment| {
            let is_needed = newer_bytes < bytes;
            newer_bytes += segment.size;
            is_needed
        });
        let newest: Vec<&Arc<Segment>> = newest.collect();
        if newest.len() == self.segments.len() {
            return None;
        }
        let is_older = |location: &Location| {
            !newest
                .iter()
                .any(|segment| Arc::ptr_eq(segment, &location.segment))
        };
        let (first, location) = self
            .runs
            .iter()
            .take_while(|(_, location)| is_older(location))
            .last()?;
        Some(first + location.count - 1)
    }

    /// Removes and returns the oldest segment if it holds no live entry. The newest segment always
    /// stays.
    pub fn take_unused(&mut self) -> Option<Arc<Segment>> {
        let oldest = self.segments.front()?;
        let needed = self
            .runs
            .first_key_value()
            .map(|(_, location)| &location.segment)
            .or(self.segments.back())?;
        if Arc::ptr_eq(oldest, needed) {
            None
        } else {
            self.segments.pop_front()
        }
    }
}
