//! The copies that a node keeps as a standby. A copy without a [`Record`] is incomplete, and only
//! saves the primary some sending.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use keelson_files::Durable;
use keelson_volumes::Volume;
use keelson_volumes::copier::STANDBYS;
use keelson_volumes::replica::{self, Holding, Record};
use keelson_volumes::retired::{Fate, Kind, Owner};
use keelson_volumes::standby::{Checks, DAMAGED, Failover, GivenUp, Verdict};
use xattr::FileExt as _;

use super::journal::{self, read_record, write_record};
use super::sums::Sums;
use super::versions::generation_of;
use crate::retired::{Area, owner};
use crate::sized::{GENERATION, Images, Slot};
use crate::untrusted::if_found;
use crate::{image_files, record};

/// A failover waits only so long while the copies of its group are read.
const MAX_CHECK_IN_FAILOVER: Duration = Duration::from_secs(10);

/// A copy's directory, locked against other threads and processes. Any journal was replayed or
/// removed when the lock was taken.
pub(super) struct Locked {
    pub directory: PathBuf,
    _lock: File,
}

#[derive(Clone, Copy)]
pub struct Copies<'a>(pub &'a Images);

impl Copies<'_> {
    /// Lists the volumes of which there is a copy. Returns `None` if the node has never been in a
    /// pair.
    pub fn names(self) -> io::Result<Option<Vec<String>>> {
        let directory = self
            .0
            .pool
            .root()?
            .map(|root| root.join(STANDBYS))
            .filter(|directory| directory.exists());
        directory
            .map(|directory| image_files::names_in(&directory))
            .transpose()
    }

    pub(super) fn lock(self, name: &str) -> io::Result<Locked> {
        self.0.pool.create()?;
        let directory = self
            .0
            .directory(&Slot::Standby(name.to_owned()))?
            .ok_or(io::ErrorKind::InvalidInput)?;
        Durable.create_directory(&directory, 0o700)?;
        let lock = image_files::lock(&directory)?;
        // The lock's earlier holder may have activated or retired the copy.
        if directory.metadata()?.ino() != lock.metadata()?.ino() {
            return Err(io::ErrorKind::NotFound.into());
        }
        journal::recover(&directory).map(|()| Locked {
            directory,
            _lock: lock,
        })
    }

    pub(super) fn whole(self, name: &str) -> io::Result<Option<(File, Record)>> {
        let Some((image, _)) = self.0.find(&Slot::Standby(name.to_owned()))? else {
            return Ok(None);
        };
        Ok(read_record(&image)?.map(|record| (image, record)))
    }

    /// Returns what the disk has of a volume. Unless the copy is locked, its record may be one
    /// update behind.
    pub fn holding(self, name: &str) -> io::Result<Holding> {
        let image = self.0.find(&Slot::Volume(name.to_owned()))?;
        let image_generation = image.map(|(image, _)| generation_of(&image)).transpose()?;
        Ok(Holding {
            record: self.whole(name)?.map(|(_, record)| record),
            proof: None,
            image_generation,
        })
    }

    /// Notes whose data a copy is.
    pub fn note_owner(self, name: &str, claim: &Owner) -> io::Result<()> {
        self.0
            .directory(&Slot::Standby(name.to_owned()))?
            .inspect(|directory| owner::write(directory, claim));
        Ok(())
    }

    pub fn checks(self, name: &str) -> io::Result<Checks> {
        let slot = Slot::Standby(name.to_owned());
        let Some((directory, (image, _))) = self.0.directory(&slot)?.zip(self.0.find(&slot)?)
        else {
            return Ok(Checks::default());
        };
        Ok(Sums::find(&directory, &image)?
            .map(|sums| sums.state.checks)
            .unwrap_or_default())
    }

    /// Waits for the end of the group's session, decides on a failover, and seals the copies if it
    /// may happen.
    pub fn decide(
        self,
        failover: &Failover,
        group: &[Volume],
        proofs: &[Option<replica::Proof>],
        now: Duration,
    ) -> io::Result<Verdict> {
        let (mut locks, mut holdings) = (Vec::new(), Vec::new());
        for (member, &proof) in group.iter().zip(proofs) {
            locks.push(self.lock(&member.name)?);
            holdings.push(Holding {
                proof,
                ..self.holding(&member.name)?
            });
        }
        let mut verdict = replica::verdict(failover, group, &holdings, now);
        if verdict.outcome.is_ok() && !failover.accepts_damage && is_any_damaged(&locks)? {
            verdict.outcome = Err(DAMAGED.to_owned());
        }
        for member in group.iter().filter(|_| verdict.outcome.is_ok()) {
            if let Some((image, record)) = self.whole(&member.name)? {
                write_record(&image, Some(&record.sealed(failover.generation)))?;
            }
        }
        Ok(verdict)
    }

    /// Makes the copy the volume's image, if the volume has been switched to it. A copy from before
    /// a growth gets this `length`.
    pub fn activate(self, volume: &Volume, node: &str, length: u64) -> io::Result<()> {
        let name = &volume.name;
        let chosen = || {
            io::Result::Ok(
                self.whole(name)?
                    .filter(|(_, it)| replica::may_activate(volume, node, it)),
            )
        };
        if chosen()?.is_none() || self.0.has_volume(name)? {
            return Ok(());
        }
        let (Some(locked), Some((image, copy))) = (if_found(self.lock(name))?, chosen()?) else {
            return Ok(());
        };
        image.set_len(image.metadata()?.len().max(length))?;
        image.set_xattr(GENERATION, volume.generation().to_string().as_bytes())?;
        image_files::sync(&image)?;
        copy.lineage
            .map_or(Ok(()), |lineage| record::write(&locked.directory, &lineage))?;
        self.forget_checks(&locked, name)?;
        Durable.rename(&locked.directory, &self.0.pool.create()?.join(name))
    }

    fn forget_checks(self, locked: &Locked, name: &str) -> io::Result<()> {
        Sums::forget(&locked.directory)?;
        self.0.pool.retirement().release_checked(name, None)
    }

    /// Retires a copy that no volume asks for. `given_up` is what the volume says, if this node can
    /// read it.
    pub fn retire(self, name: &str, given_up: Option<&GivenUp>) -> io::Result<()> {
        let (locked, holding) = (self.lock(name)?, self.holding(name)?);
        if !replica::may_retire(&holding) {
            return Ok(());
        }
        self.forget_checks(&locked, name)?;
        if image_files::image_in(&locked.directory)?.is_none() {
            return std::fs::remove_dir(&locked.directory);
        }
        let (kind, fate) = match &holding.record {
            Some(record) => (Kind::Standby, replica::fate(record, given_up)),
            None => (Kind::Unfinished, Fate::Released),
        };
        Area::new(&self.0.pool.create()?)
            .retire(&locked.directory, name, kind, fate)
            .map(drop)
    }

    /// Retires a reflink of a whole copy that other data is about to replace. The copy is
    /// incomplete afterwards.
    pub(super) fn retire_reflink(self, locked: &Locked, name: &str) -> io::Result<()> {
        let Some((image, _)) = self.whole(name)? else {
            return Ok(());
        };
        Area::new(&self.0.pool.create()?).retire_reflink(
            &locked.directory,
            name,
            Kind::Standby,
            Fate::Kept,
        )?;
        write_record(&image, None)
    }
}

/// Checks the copies against their checksums. Each gets an equal share of the time, and what the
/// earlier ones have left of theirs.
fn is_any_damaged(copies: &[Locked]) -> io::Result<bool> {
    let mut deadline = Instant::now();
    for Locked { directory, .. } in copies {
        deadline += MAX_CHECK_IN_FAILOVER / copies.len() as u32;
        if let Some((image, _)) = image_files::image_in(directory)?
            && let Some(mut sums) = Sums::find(directory, &image)?
            && sums.find_damage(&image, deadline)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
