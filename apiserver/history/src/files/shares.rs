//! When the history is full, the namespaces that take most of it lose their oldest part, and the
//! others keep theirs.
//!
//! A segment is rewritten without those namespaces, and names them in its first block. What is left
//! of it joins the segment before: a flood begins one segment after another, and their snapshots
//! alone would fill the space.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use super::Keys;
use super::block::{self, Draft, Head};
use super::segment::{NewSegment, Segment};

pub trait Namespaces: Send + Sync {
    /// Empty for an object of the cluster.
    fn of_key<'a>(&'a self, key: &'a [u8]) -> &'a str;
}

/// Bytes on disk, by namespace.
#[derive(Default)]
pub struct Usage(HashMap<String, u64>);

impl Usage {
    /// A block is compressed as a whole, so its size is divided by the lengths of its records.
    pub(super) fn add(
        &mut self,
        namespaces: &dyn Namespaces,
        index: bytes::Bytes,
        stored_bytes: u64,
    ) -> io::Result<()> {
        let mut plain = Usage::default();
        block::each_record(index, |record, _| {
            let bytes = record.key.len() + record.author.len() + record.length as usize;
            plain.count(namespaces.of_key(&record.key), bytes as u64);
        })?;
        let total = plain.0.values().sum::<u64>().max(1);
        plain.0.iter().for_each(|(namespace, bytes)| {
            self.count(namespace, (bytes * stored_bytes).div_ceil(total))
        });
        Ok(())
    }

    pub fn add_draft(
        &mut self,
        namespaces: &dyn Namespaces,
        draft: &Draft,
        stored_bytes: u64,
    ) -> io::Result<()> {
        self.add(namespaces, draft.index.clone().into(), stored_bytes)
    }

    fn count(&mut self, namespace: &str, bytes: u64) {
        match self.0.get_mut(namespace) {
            Some(sum) => *sum += bytes,
            None => drop(self.0.insert(namespace.to_owned(), bytes)),
        }
    }

    /// Returns the namespaces that take at least half as much space as the largest: trimmed one by
    /// one, a hundred equal ones would cost a hundred rewrites. Returns None if the cluster's own
    /// objects are among them, without which no moment can be shown.
    pub fn largest(&self) -> Option<BTreeSet<String>> {
        let most = self.0.values().max()?;
        let largest = self
            .0
            .iter()
            .filter(|(_, bytes)| 2 * **bytes >= *most)
            .map(|(namespace, _)| namespace.clone());
        Some(largest.collect::<BTreeSet<_>>()).filter(|largest| !largest.contains(""))
    }
}

/// The largest namespaces of these segments, and the oldest segment that has something of them.
pub(super) fn choose(
    segments: &[Arc<Segment>],
    namespaces: &dyn Namespaces,
) -> io::Result<Option<(BTreeSet<String>, usize)>> {
    let (mut total, mut in_snapshots, mut oldest) = (
        Usage::default(),
        HashMap::<String, u64>::new(),
        HashMap::new(),
    );
    for (position, segment) in segments.iter().enumerate() {
        let (mut snapshot, mut changes) = (Usage::default(), Usage::default());
        for (number, block) in segment
            .blocks
            .iter()
            .enumerate()
            .filter(|(_, block)| !block.head.is_left_out)
        {
            let part = if number < segment.snapshot_blocks {
                &mut snapshot
            } else {
                &mut changes
            };
            part.add(namespaces, segment.index(number)?, block.head.body_bytes())?;
        }
        for namespace in snapshot.0.keys().chain(changes.0.keys()) {
            oldest.entry(namespace.clone()).or_insert(position);
        }
        changes
            .0
            .iter()
            .for_each(|(namespace, bytes)| total.count(namespace, *bytes));
        // One snapshot counts. That there are many is the doing of those who write.
        for (namespace, bytes) in snapshot.0 {
            let most = in_snapshots.entry(namespace).or_default();
            *most = bytes.max(*most);
        }
    }
    in_snapshots
        .iter()
        .for_each(|(namespace, bytes)| total.count(namespace, *bytes));
    Ok(total.largest().and_then(|largest| {
        let position = largest.iter().map(|namespace| oldest[namespace]).min()?;
        Some((largest, position))
    }))
}

/// One file with the snapshot of the first segment and the changes of all, which follow each other,
/// without some namespaces.
pub(super) fn rewrite(
    segments: &[Arc<Segment>],
    left_out: &BTreeSet<String>,
    namespaces: &dyn Namespaces,
    keys: &Keys,
) -> io::Result<NewSegment> {
    let first = &segments[0];
    let mut file = NewSegment::create(first.directory(), left_out, keys)?;
    let copy = |segment: &Segment, number: usize, draft: &mut Draft| {
        let mut kept = Vec::new();
        if !segment.blocks[number].head.is_left_out {
            block::each_record(segment.index(number)?, |record, offset| {
                kept.extend(
                    (!left_out.contains(namespaces.of_key(&record.key)))
                        .then_some((record, offset)),
                );
            })?;
        }
        let values = if kept.is_empty() {
            Default::default()
        } else {
            segment.values(number, keys)?
        };
        for (record, offset) in kept {
            let value = values.get(offset..offset + record.length as usize);
            draft.push(record, value.unwrap_or_default());
        }
        io::Result::Ok(())
    };
    let mut draft = Draft::default();
    for number in 0..first.snapshot_blocks {
        copy(first, number, &mut draft)?;
        if draft.is_full() {
            file.append(&std::mem::take(&mut draft), keys)?;
        }
    }
    file.end_snapshot(std::mem::take(&mut draft), first.start, keys)?;
    for (segment, number) in segments
        .iter()
        .flat_map(|segment| segment.changes().map(move |number| (segment, number)))
    {
        copy(segment, number, &mut draft)?;
        if draft.is_full() {
            file.append(
                &ending(std::mem::take(&mut draft), &segment.blocks[number].head),
                keys,
            )?;
        }
    }
    file.append(&ending(draft, segments[segments.len() - 1].end()), keys)?;
    Ok(file)
}

fn ending(mut draft: Draft, like: &Head) -> Draft {
    (draft.head.through, draft.head.until) = (like.through, like.until);
    draft
}
