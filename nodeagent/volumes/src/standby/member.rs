//! One copy on the standby while a session has it: how it is opened, and how it is checked.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use jiff::Timestamp;
use keelson_files::Durable;
use keelson_volumes::image::with_slack;
use keelson_volumes::replica::{self, Grant, Offer, Record, Rejection, Version};
use keelson_volumes::retired::{Fate, Kind};
use keelson_volumes::storage::sized::Shape;

use super::copies::{Copies, Locked};
use super::journal;
use super::protocol::{
    CHECK_INTERVAL, Content, Damaged, Image, PIECE_BYTES, piece_sums, read_pieces,
};
use super::sums::Sums;
use crate::moves::protocol::Checksummer;
use crate::retired::Area;
use crate::sized::Images;
use crate::{extents, image_files};

pub(super) struct Member {
    pub grant: Grant,
    /// The volume's generation in the API.
    pub generation: u64,
    pub locked: Locked,
    pub image: File,
    pub length: u64,
    /// True if the copy is complete. An incomplete copy has nothing to lose, and is written in
    /// place without a journal.
    pub is_whole: bool,
    /// The version with which the session has found the copy, if that is whole and from the same
    /// primary.
    pub found_version: Option<Version>,
    sums: Sums,
    /// True if this session has retired the copy because of a difference that nothing explains.
    is_disputed: bool,
}

impl Member {
    pub fn open(
        images: &Images,
        mut grant: Grant,
        shape: Shape,
        sent: Image,
    ) -> io::Result<Member> {
        let (copies, generation, length) = (Copies(images), grant.generation, sent.length);
        let (locked, mut holding) = (copies.lock(&grant.name)?, copies.holding(&grant.name)?);
        // Restored objects can name the right primary with too low a generation.
        grant.generation = generation.max(sent.generation);
        let offered = Offer {
            version: Some(sent.version),
            lineage: sent.lineage,
        };
        let accepted = replica::accepts(&grant, &offered, &holding);
        if accepted == Err(Rejection::Ahead)
            && let Some((image, record)) = copies
                .whole(&grant.name)?
                .filter(|(_, record)| !record.is_ahead)
        {
            journal::write_record(
                &image,
                Some(&Record {
                    is_ahead: true,
                    ..record
                }),
            )?;
        }
        accepted.map_err(io::Error::other)?;
        if length > with_slack(shape).image_bytes() {
            return Err(io::Error::other("the image is larger than its volume"));
        }
        let present = image_files::image_in(&locked.directory)?.map(|(_, mode)| mode);
        let is_foreign = |record: &mut Record| {
            present != Some(shape.mode) || !replica::continues(&grant, &offered, record)
        };
        if holding.record.take_if(is_foreign).is_some() {
            copies.retire_reflink(&locked, &grant.name)?;
        }
        let (path, is_new) = (
            locked.directory.join(image_files::file_name(shape.mode)),
            present != Some(shape.mode),
        );
        if is_new {
            present.map_or(Ok(()), |mode| {
                Durable.remove(&path.with_file_name(image_files::file_name(mode)))
            })?;
            images.pool.allocate_as(&path, length)?;
        }
        let image = image_files::open(&path)?;
        let room = images
            .pool
            .make_room(length.saturating_sub(image.metadata()?.len()))?;
        extents::fill(&image, length)?;
        drop(room);
        // A crash may have come between a write in place and its checksums, and release 0.7.0
        // updates a copy without them.
        if holding
            .record
            .as_ref()
            .is_none_or(|record| record.lineage.is_none())
        {
            Sums::forget(&locked.directory)?;
        }
        let (sums, is_whole) = (
            Sums::open(&images.pool, &locked.directory, &image, is_new)?,
            holding.record.is_some(),
        );
        let found_version = holding
            .record
            .filter(|it| it.generation == grant.generation)
            .and_then(|it| it.version);
        Ok(Member {
            grant,
            generation,
            locked,
            image,
            length,
            is_whole,
            found_version,
            sums,
            is_disputed: false,
        })
    }

    pub fn write_in_place(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.image.write_all_at(data, offset)?;
        self.sums.record(&self.image, offset, data)
    }

    /// Makes what was written in place durable.
    pub fn sync(&self) -> io::Result<()> {
        image_files::sync(&self.image)?;
        if self.is_whole {
            Ok(())
        } else {
            self.sums.sync()
        }
    }

    /// Returns the offset at which the copy's check goes on, and in how many seconds that is due.
    pub fn next_check(&self) -> (u64, u64) {
        let state = &self.sums.state;
        let age = state
            .checks
            .checked_at
            .map(|time| Timestamp::now().as_second().abs_diff(time));
        (
            state.next,
            age.filter(|_| state.next == 0)
                .map_or(0, |age| CHECK_INTERVAL.as_secs().saturating_sub(age)),
        )
    }

    /// Compares a range with the primary's checksums of it, and returns the pieces that differ.
    pub fn check(
        &mut self,
        images: &Images,
        checksummer: &Checksummer,
        range: Range<u64>,
        theirs: &[u8],
    ) -> io::Result<Vec<(u64, Damaged)>> {
        let (sum, mut theirs, mut found) = (piece_sums(checksummer), theirs.chunks(16), Vec::new());
        read_pieces(&self.image, range.clone(), |offset, content| {
            if theirs.next() != Some(&sum(content)) {
                found.push((offset, self.blame(offset, content)?));
            } else if let Content::Data(data) = content {
                self.sums.adopt(offset, data)?;
            }
            Ok(())
        })?;
        if !self.is_disputed && found.iter().any(|(_, damaged)| *damaged == Damaged::Either) {
            self.retire(images, Kind::Standby)?;
            self.is_disputed = true;
        }
        let (state, now) = (&mut self.sums.state, Timestamp::now().as_second());
        state.checks.damaged_at = (!found.is_empty())
            .then_some(now)
            .or(state.checks.damaged_at);
        let is_sound = found
            .iter()
            .all(|(_, damaged)| *damaged == Damaged::Primary);
        if is_sound && range.start <= state.next {
            state.next = range.end;
        }
        if state.next >= self.length {
            (state.next, state.knows_all, state.checks.checked_at) = (0, true, Some(now));
            self.sums.sync()?;
            self.keep_checked_state(images)?;
        }
        self.sums.store_state().map(|()| found)
    }

    fn blame(&self, offset: u64, content: Content<'_>) -> io::Result<Damaged> {
        match content {
            Content::Data(data) => self.sums.blame(offset, data),
            Content::Unwritten => self.sums.blame(
                offset,
                &vec![0; PIECE_BYTES.min(self.length - offset) as usize],
            ),
            Content::Unreadable => Ok(Damaged::Standby),
        }
    }

    /// Returns the piece at this offset, or nothing unless it is what the standby was sent.
    pub fn read_if_intact(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut data = vec![0; PIECE_BYTES.min(self.length - offset) as usize];
        self.image.read_exact_at(&mut data, offset)?;
        Ok(if self.sums.blame(offset, &data)? == Damaged::Primary {
            data
        } else {
            Vec::new()
        })
    }

    fn retire(&self, images: &Images, kind: Kind) -> io::Result<String> {
        Area::new(&images.pool.create()?).retire_reflink(
            &self.locked.directory,
            &self.grant.name,
            kind,
            Fate::Kept,
        )
    }

    /// Lets further updates go on beside the state that has just been checked, if the pool has room
    /// for both.
    fn keep_checked_state(&self, images: &Images) -> io::Result<()> {
        let _room = match images
            .pool
            .make_spare_room(extents::unshared_bytes(&self.image)?)
        {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            room => room?,
        };
        let id = self.retire(images, Kind::CheckedStandby)?;
        images
            .pool
            .retirement()
            .release_checked(&self.grant.name, Some(&id))
    }
}
