//! The sender's part in checks: it goes through the last update step by step, has the standby
//! compare it, and repairs the primary.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use keelson_volumes::retired::{Fate, Kind};

use super::Sender;
use crate::retired::Area;
use crate::sized::Images;
use crate::sized::mirror::Mirror;
use crate::standby::protocol::{CHECK_INTERVAL, Checked, Damaged, Message, PIECE_BYTES, checksums};
use crate::{extents, image_files};

/// One step reads about this much on each node. With a step after each update, that is 5 MiB a
/// second.
const STEP_BYTES: u64 = 16 << 20;
/// A step ends after so many ranges, also if they are empty.
const MAX_RANGES: usize = 256;

/// How far the check of one member has come.
pub(super) struct Cursor {
    next: u64,
    due: Instant,
    /// The offsets of the pieces in which the primary is damaged.
    damaged: BTreeSet<u64>,
}

impl Cursor {
    pub fn new((next, seconds): (u64, u64)) -> Cursor {
        let due = Instant::now() + Duration::from_secs(seconds).min(CHECK_INTERVAL);
        Cursor {
            next: next / STEP_BYTES * STEP_BYTES,
            due,
            damaged: BTreeSet::new(),
        }
    }

    pub fn restart(&mut self) {
        (self.next, self.due) = (0, Instant::now());
    }
}

impl Sender<'_> {
    fn differences(&self, member: usize, range: Range<u64>) -> io::Result<Vec<(u64, Damaged)>> {
        let sums = checksums(&self.checksummer, &self.mirrors[member].copy, range.clone())?;
        let mut found: Vec<(u64, Damaged)> = serde_json::from_slice(&self.ask_with(
            &Message::Check {
                member,
                range: range.clone(),
            },
            &sums,
        )?)?;
        found.retain(|(offset, _)| range.contains(offset) && offset.is_multiple_of(PIECE_BYTES));
        Ok(found)
    }

    /// Takes one step. A range in which the standby is damaged is compared again after the next
    /// update.
    pub(super) fn check(&self, cursors: &mut [Cursor]) -> io::Result<Checked> {
        let (mut damage, mut bytes_read) = (Vec::new(), 0);
        for _ in 0..MAX_RANGES {
            // The copies are equal only while the standby has all that the mirrors have.
            if bytes_read >= STEP_BYTES || self.mirrors.iter().any(Mirror::has_changes) {
                break;
            }
            let Some(member) = cursors
                .iter()
                .position(|cursor| cursor.due <= Instant::now())
            else {
                break;
            };
            let (cursor, mirror, length) = (
                &mut cursors[member],
                &self.mirrors[member],
                self.lengths[member],
            );
            let range = cursor.next.min(length)..length.min(cursor.next.saturating_add(STEP_BYTES));
            let written = extents::written(&mirror.copy, range.clone())?;
            bytes_read += written
                .iter()
                .map(|extent| extent.range.end - extent.range.start)
                .sum::<u64>();
            for (offset, damaged) in self.differences(member, range.clone())? {
                if damaged == Damaged::Primary {
                    cursor.damaged.insert(offset);
                } else {
                    mirror.note_changes(std::iter::once(offset..length.min(offset + PIECE_BYTES)));
                }
                if !damage.contains(&(member, damaged)) {
                    damage.push((member, damaged));
                }
            }
            match range.end {
                _ if mirror.has_changes() => {}
                end if end < length => cursor.next = end,
                _ => (cursor.next, cursor.due) = (0, Instant::now() + CHECK_INTERVAL),
            }
        }
        let due = cursors
            .iter()
            .zip(&self.lengths)
            .filter(|(cursor, _)| cursor.due <= Instant::now());
        let left = due
            .map(|(cursor, length)| length.saturating_sub(cursor.next).max(1))
            .sum();
        Ok(Checked {
            total: self.lengths.iter().sum(),
            left,
            damage,
        })
    }

    /// Overwrites the damaged pieces of these volumes with the standby's, after retiring each
    /// image. Returns the bytes written.
    pub(super) fn repair(
        &self,
        images: &Images,
        names: &[String],
        cursors: &mut [Cursor],
    ) -> io::Result<u64> {
        let (root, mut repaired) = (images.pool.create()?, 0);
        for (member, cursor) in cursors
            .iter_mut()
            .enumerate()
            .filter(|(_, cursor)| !cursor.damaged.is_empty())
        {
            let (name, mirror) = (&self.names[member], &self.mirrors[member]);
            if !names.contains(name) {
                continue;
            }
            if mirror.has_changes() || !mirror.equals_image()? {
                return Err(io::Error::other(
                    "the volume has changed since its last update, and is not repaired",
                ));
            }
            Area::new(&root).retire_reflink(
                &root.join(name),
                name,
                Kind::BeforeRepair,
                Fate::Released,
            )?;
            for offset in std::mem::take(&mut cursor.damaged) {
                // The pod may have overwritten the damage meanwhile, and the standby then has the
                // same.
                let data = self.ask_with(&Message::Read { member, offset }, &[])?;
                if data.len() as u64 <= PIECE_BYTES.min(self.lengths[member] - offset) {
                    mirror.image.write_all_at(&data, offset)?;
                    repaired += data.len() as u64;
                }
            }
            image_files::sync(&mirror.image)?;
        }
        Ok(repaired)
    }
}
