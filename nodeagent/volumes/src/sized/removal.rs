//! Takes images and directories out of use. Only [`Scratch`] and the data of a volume that a person
//! has erased go at once.

use std::io;

use keelson_files::Durable;
use keelson_volumes::copier::UNFINISHED;
use keelson_volumes::retired::{Fate, Kind, Owner, fate_of_deleted};

use super::images::{Images, Slot};
use crate::image_files::lock;
use crate::repository::plain_name;
use crate::retired::{Area, owner};
use crate::untrusted::remove_tree;

/// An image that has nothing which another copy on this node lacks. Each is identified by the name
/// of its volume.
pub enum Scratch<'a> {
    Baseline(&'a str),
    /// The snapshot from which a clone is made.
    CloneSource(&'a str),
    /// The image of a conversion that was not committed.
    Conversion(&'a str),
}

/// A PersistentVolume that has been deleted, and whose reclaim policy is `Delete`.
pub struct Deletion<'a> {
    pub name: &'a str,
    /// True if the volume had a period for which it was kept after its claim.
    pub has_period: bool,
    /// The UID in its `claimRef`.
    pub claim: Option<&'a str>,
    /// True if the volume was deleted in favour of a newer copy, which may lack some of its writes.
    pub has_rival: bool,
}

impl Images {
    pub fn discard(&self, scratch: Scratch<'_>) -> io::Result<()> {
        self.erase_now(&match scratch {
            Scratch::Baseline(name) => Slot::Baseline(name.to_owned()),
            Scratch::CloneSource(name) => Slot::Snapshot(name.to_owned()),
            Scratch::Conversion(name) => {
                // Without the directory, the image is the only copy.
                self.pool.folder.join(name).metadata()?;
                Slot::Converted(name.to_owned())
            }
        })
    }

    /// Retires a snapshot that a person or a schedule has given up, if it exists.
    pub fn retire_snapshot(&self, id: &str, snapshot: Option<&Owner>) -> io::Result<()> {
        let slot = Slot::Snapshot(id.to_owned());
        let (Some(directory), Some(_)) = (self.directory(&slot)?, self.find(&slot)?) else {
            return Ok(());
        };
        snapshot.inspect(|snapshot| owner::write(&directory, snapshot));
        let root = self.pool.create()?;
        // The pool's lock keeps a snapshot from being freed while it is being copied.
        let _room = lock(&root)?;
        Area::new(&root)
            .retire(&directory, id, Kind::Snapshot, Fate::Released)
            .map(drop)
    }

    /// Retires the directory and the image of a volume, and returns the IDs of those that the node
    /// had. No pod may have the volume.
    pub(crate) fn retire_volume(
        &self,
        name: &str,
        kind: Kind,
        fate: Fate,
    ) -> io::Result<Vec<String>> {
        let directory = self.pool.folder.join(plain_name(name.as_ref())?);
        let mut ids =
            Vec::from_iter(Area::new(&self.pool.folder).retire(&directory, name, kind, fate)?);
        if self.has_volume(name)? {
            let area = Area::new(&self.pool.create()?);
            ids.extend(
                self.detach_and(name, |directory| area.retire(directory, name, kind, fate))?,
            );
        }
        Ok(ids)
    }

    /// Erases or retires all that the node has under the name of a deleted volume. No pod may have
    /// the volume.
    pub fn delete_volume(
        &self,
        Deletion {
            name,
            has_period,
            claim,
            has_rival,
        }: Deletion<'_>,
    ) -> io::Result<()> {
        self.finish_unless_directory(name)?;
        let owner = self
            .copy_directory(name)?
            .and_then(|directory| owner::read(&directory));
        for slot in [Slot::Baseline, Slot::Converted, Slot::Snapshot] {
            self.erase_now(&slot(name.to_owned()))?;
        }
        remove_tree(
            &self
                .pool
                .folder
                .join(UNFINISHED)
                .join(plain_name(name.as_ref())?),
        )?;
        if let Some(fate) =
            has_rival
                .then_some(Fate::Kept)
                .or(fate_of_deleted(has_period, claim, owner.as_ref()))
        {
            self.retire_volume(name, Kind::Deleted, fate)?;
            return self.pool.trim().map(drop);
        }
        self.pool.retirement().give_way_all(name)?;
        self.erase_now(&Slot::Volume(name.to_owned()))?;
        remove_tree(&self.pool.folder.join(name))
    }

    /// Finishes a conversion that was interrupted after its directory was retired. Its image is the
    /// volume then, and no scratch.
    fn finish_unless_directory(&self, name: &str) -> io::Result<()> {
        if self.copy_directory(name)?.is_some() {
            Ok(())
        } else {
            self.finish_conversion(name)
        }
    }

    /// Erases an image if it exists. Its room is back on the disk when this returns.
    pub(super) fn erase_now(&self, slot: &Slot) -> io::Result<()> {
        let (Some(directory), Some((image, _))) = (self.directory(slot)?, self.find(slot)?) else {
            return Ok(());
        };
        let _lock = lock(&directory)?;
        if let Slot::Volume(name) = slot {
            self.attachment(name).detach(Some(&image))?;
        }
        // The pool's lock keeps a snapshot from being emptied while it is being copied.
        let room = lock(&self.pool.create()?)?;
        Durable.remove(&directory)?;
        // Truncate the image, because XFS would free its blocks only some time after the last
        // close.
        image.set_len(0)?;
        drop(room);
        self.pool.trim().map(drop)
    }
}
