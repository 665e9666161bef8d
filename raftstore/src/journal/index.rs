//! Where the log's entries lie on the disk. Pure but for the files that it holds open.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use keelson_wire::raft::JournalFrame;

use super::files::File;

pub struct Segment {
    pub name: String,
    pub file: Arc<dyn File>,
    pub salt: u32,
    /// Bytes that are reserved for it.
    pub size: u64,
}

/// The frame in which a run of entries lies.
#[derive(Clone)]
pub struct Location {
    pub segment: Arc<Segment>,
    pub offset: u64,
    /// Bytes of the whole frame.
    pub size: usize,
    /// Entries of the run that are still part of the log.
    pub count: u64,
}

#[derive(Default)]
pub struct Index {
    /// By the index of their first entry.
    runs: BTreeMap<u64, Location>,
    /// Oldest first; the last one is being written.
    pub segments: VecDeque<Arc<Segment>>,
}

impl Index {
    /// Takes in what a frame says; it lies at `offset` of the newest segment.
    pub fn take(&mut self, frame: &JournalFrame, segment: &Arc<Segment>, offset: u64, size: usize) {
        if let Some(from) = frame.truncate_from {
            self.runs.split_off(&from);
            if let Some((first, location)) = self.runs.iter_mut().next_back() {
                location.count = location.count.min(from - first);
            }
        }
        for run in frame.runs.iter().filter(|run| run.count > 0) {
            let location = Location { segment: segment.clone(), offset, size, count: run.count };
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

    /// The index of the log's last entry on the disk, and its run.
    pub fn last(&self) -> Option<(u64, u64, Location)> {
        let (first, location) = self.runs.iter().next_back()?;
        Some((first + location.count - 1, *first, location.clone()))
    }

    /// The run with this entry or, where a gap begins there, the next one.
    pub fn at(&self, index: u64) -> Option<(u64, Location)> {
        let around = self.runs.range(..=index).next_back().filter(|(first, location)| index < **first + location.count);
        let found = around.or_else(|| self.runs.range(index..).next());
        found.map(|(first, location)| (*first, location.clone()))
    }

    /// Takes out the oldest segment if it holds nothing of the log any more.
    pub fn take_unused(&mut self) -> Option<Arc<Segment>> {
        let oldest = self.segments.front()?;
        let needed = self.runs.first_key_value().map(|(_, location)| &location.segment).or(self.segments.back())?;
        if Arc::ptr_eq(oldest, needed) { None } else { self.segments.pop_front() }
    }
}
