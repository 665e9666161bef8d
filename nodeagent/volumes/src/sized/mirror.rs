//! A reflink copy of an image that is in use, which catches up with it piece by piece.
//!
//! One reflink of a whole image would stop its writes for seconds. But a write to a shared block
//! moves it, so comparing where the blocks of both files lie shows exactly what has changed. If a
//! whole round finds no difference, the mirror is what a power cut at the beginning of that round
//! would have left. Pods are paused to get there, and no file system is ever frozen: a frozen one
//! would outlast the process that froze it, and its writers could not even be killed.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use keelson_volumes::storage::sized::Mode;
use parking_lot::Mutex;

use super::attachment::Attachment;
use super::images::{Images, Slot};
use super::pool::Pool;
use super::xfs::Mount;
use crate::agent::while_paused;
use crate::extents::{self, Extent};
use crate::freezer::require_before;
use crate::image_files;

const MAX_LIVE_ROUNDS: usize = 6;
const SHORT_ROUND: Duration = Duration::from_millis(50);

pub struct Mirror {
    pool: Pool,
    attachment: Attachment,
    pub mode: Mode,
    pub image: File,
    /// The reflink copy. The file has no name, unless it becomes a snapshot.
    pub copy: File,
    /// The ranges in which the copy has changed, sorted and merged, if they are tracked.
    changes: Option<Mutex<Vec<Range<u64>>>>,
}

impl Mirror {
    /// Makes a first copy. Fails if the pool has no room for the volume to overwrite it all.
    pub fn new(images: &Images, name: &str) -> io::Result<Mirror> {
        let found = images.find(&Slot::Volume(name.to_owned()))?;
        let (image, mode) =
            found.ok_or_else(|| io::Error::other(format!("{name} has no image on this node")))?;
        let (pool, copy) = (
            images.pool.clone(),
            image_files::draft(&images.pool.create()?)?,
        );
        let mirror = Mirror {
            pool,
            attachment: images.attachment(name),
            mode,
            image,
            copy,
            changes: None,
        };
        mirror.flush()?;
        let _room = mirror
            .pool
            .make_room(extents::unshared_bytes(&mirror.image)?)?;
        mirror.catch_up().map(|_| mirror)
    }

    /// Makes all further rounds record the ranges in which they change the copy.
    pub fn tracking(self) -> Mirror {
        Mirror {
            changes: Some(Mutex::default()),
            ..self
        }
    }

    pub fn note_changes(&self, ranges: impl Iterator<Item = Range<u64>>) {
        let Some(mut changes) = self.changes.as_ref().map(Mutex::lock) else {
            return;
        };
        changes.extend(ranges);
        changes.sort_by_key(|range| range.start);
        changes.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });
    }

    pub fn has_changes(&self) -> bool {
        self.changes
            .as_ref()
            .is_some_and(|changes| !changes.lock().is_empty())
    }

    pub fn take_changes(&self) -> Vec<Range<u64>> {
        self.changes
            .as_ref()
            .map(|changes| std::mem::take(&mut *changes.lock()))
            .unwrap_or_default()
    }

    pub fn flush(&self) -> io::Result<()> {
        self.attachment.flush()
    }

    /// Fails if the pool has no room for what the volume has come to share since the first copy.
    pub fn check_room(&self) -> io::Result<()> {
        self.pool.make_room(0).map(drop)
    }

    /// Gives the copy the image's present length, and returns the windows in which both are
    /// compared.
    pub fn windows(&self) -> io::Result<Vec<Range<u64>>> {
        let image = self.image.metadata()?;
        if image.nlink() == 0 {
            return Err(io::Error::other(
                "the volume was removed or rolled back meanwhile",
            ));
        }
        // Setting the same length would be a write to the disk, in each round over an idle volume.
        if self.copy.metadata()?.len() != image.len() {
            self.copy.set_len(image.len())?;
        }
        Ok(extents::windows(image.len()).collect())
    }

    /// Notes where a window of the copy has come to differ from the extents that it had before, if
    /// changes are tracked.
    fn note_changes_since(&self, before: &[Extent], window: Range<u64>) -> io::Result<()> {
        if self.changes.is_some() {
            let differences = extents::differences(before, &extents::written(&self.copy, window)?);
            self.note_changes(differences.into_iter().map(|(range, _)| range));
        }
        Ok(())
    }

    /// Runs one round, and returns true if it has found a difference.
    fn catch_up(&self) -> io::Result<bool> {
        let (windows, mut has_differed) = (self.windows()?, false);
        for window in &windows {
            let Some(before) = extents::share_differences(&self.image, &self.copy, window.clone())?
            else {
                continue;
            };
            has_differed = true;
            self.note_changes_since(&before, window.clone())?;
        }
        // A file system that has grown meanwhile would be longer than its copy.
        Ok(has_differed || self.windows()? != windows)
    }

    /// Runs one round, and returns true if the image has not changed since the last.
    pub fn equals_image(&self) -> io::Result<bool> {
        is_settled(std::slice::from_ref(self))
    }

    /// Makes the copy what a power cut would leave of the image now, without a pause. Returns false
    /// if that might take longer than `limit`.
    ///
    /// XFS holds the image's writes back during one reflink call, which passes quickly over what is
    /// shared already. An ordinary round runs first, so that little is left to share, and to
    /// measure how long it takes to go through the extents.
    pub fn settle_alone(&self, limit: Duration) -> io::Result<bool> {
        let begun = Instant::now();
        self.catch_up()?;
        if begun.elapsed() > limit {
            return Ok(false);
        }
        let (windows, length) = (self.windows()?, self.copy.metadata()?.len());
        let extents = windows
            .iter()
            .map(|window| extents::written(&self.copy, window.clone()));
        let before = extents.collect::<io::Result<Vec<_>>>()?;
        extents::share(&self.image, &self.copy, 0..length)?;
        windows
            .iter()
            .zip(before)
            .try_for_each(|(window, before)| self.note_changes_since(&before, window.clone()))?;
        Ok(self.windows()? == windows)
    }

    /// Mounts the copy, which then no longer equals the image.
    pub fn mount(&self) -> io::Result<Mount> {
        if self.mode == Mode::Block {
            Err(io::Error::other("a block volume is never mounted"))
        } else {
            Mount::new(&self.copy)
        }
    }
}

/// Runs one round on each mirror, and returns true if any of them has differed.
fn round(mirrors: &[Mirror]) -> io::Result<bool> {
    mirrors.iter().try_fold(false, |has_differed, mirror| {
        Ok(mirror.catch_up()? || has_differed)
    })
}

/// Runs one round while the pods run. Returns true if the mirrors are of one instant, and have all
/// that was written before the call.
pub fn is_settled(mirrors: &[Mirror]) -> io::Result<bool> {
    mirrors.iter().try_for_each(Mirror::flush)?;
    Ok(!round(mirrors)?)
}

/// Catches up while the pods run, until a further round would not shorten their pause.
pub fn approach(mirrors: &[Mirror]) -> io::Result<()> {
    let mut last = Duration::MAX;
    for _ in 0..MAX_LIVE_ROUNDS {
        let begun = Instant::now();
        mirrors.iter().try_for_each(Mirror::flush)?;
        round(mirrors)?;
        let before = std::mem::replace(&mut last, begun.elapsed());
        if last < SHORT_ROUND || last > before / 4 * 3 {
            break;
        }
    }
    Ok(())
}

/// Makes all mirrors equal their volumes at one point in time, by pausing the pods that the agent
/// has reserved. Returns that time, and the length of the pause.
pub fn settle(
    agent: &UnixStream,
    mirrors: &[Mirror],
    max_pause: Duration,
) -> io::Result<(Timestamp, Duration)> {
    let settled = while_paused(agent, max_pause, |deadline| {
        let time = Timestamp::now();
        mirrors.iter().try_for_each(Mirror::flush)?;
        while round(mirrors)? {
            require_before(deadline)?;
        }
        Ok(time)
    })?;
    mirrors
        .first()
        .map_or(Ok(()), Mirror::check_room)
        .map(|()| settled)
}
