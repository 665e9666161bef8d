//! Restores a snapshot in a workspace that no pod reaches, and renames the result into place once
//! all of it is on the disk.

mod room;
mod writer;

use std::fs::File;
use std::io;
use std::path::Path;

use keelson_files::Durable;
use keelson_volumes::copier::{
    Damage, Fill, Inspection, RestoreOptions, Restored, TOP, UNFINISHED,
};
use keelson_volumes::image::with_slack;
use keelson_volumes::lineage::Lineage;
use keelson_volumes::retired::{Fate, Kind};
use keelson_volumes::storage::sized::{Mode, Shape};
pub use room::Room;
pub use writer::Writer;

use crate::record;
use crate::repository::{Snapshot, plain_name};
use crate::sized::{Images, Slot};
use crate::untrusted::{if_found, remove_tree};

pub fn inspect(images: &Images, name: &str, fill: Fill) -> io::Result<Inspection> {
    let is_begun = images
        .pool
        .folder
        .join(UNFINISHED)
        .join(plain_name(name.as_ref())?)
        .join(TOP)
        .exists();
    let mut room =
        Room::new(&images.pool, fill).left(&File::open(images.pool.nearest_directory())?)?;
    room.bytes += images.pool.retirement().reclaimable_bytes()?;
    let copy = images.copy_directory(name)?;
    let is_image = copy
        .as_ref()
        .is_some_and(|copy| copy.parent() != Some(&images.pool.folder));
    Ok(Inspection {
        has_copy: copy.is_some(),
        lineage: copy.as_deref().and_then(record::read),
        fault: if is_image {
            images
                .check_mount(name)
                .err()
                .map(|error| error.to_string())
        } else {
            None
        },
        room: (!is_begun).then_some(room),
    })
}

pub struct Restore<'a> {
    pub images: &'a Images,
    pub name: &'a str,
    pub options: RestoreOptions,
}

impl Restore<'_> {
    /// Restores `path` of a snapshot as a directory or a file. It opens no snapshot if the folder
    /// has the name already.
    pub fn files(
        &self,
        open: impl FnOnce() -> io::Result<Snapshot>,
        path: &str,
    ) -> io::Result<Restored> {
        let folder = &self.images.pool.folder;
        let target = folder.join(plain_name(self.name.as_ref())?);
        let workspace = folder.join(UNFINISHED).join(self.name);
        for directory in [folder, &folder.join(UNFINISHED), &workspace] {
            Durable.create_directory(directory, 0o700)?;
        }
        // The copier of an interrupted restore may still be ending.
        let alone = File::open(&workspace)?;
        alone.lock()?;
        if !self.options.displaces && if_found(target.symlink_metadata())?.is_some() {
            return remove_tree(&workspace).map(|()| Restored::default());
        }
        let (snapshot, room) = (open()?, Room::new(&self.images.pool, self.options.fill));
        let damage = match Writer::resume(
            &snapshot,
            path,
            &workspace,
            Some(room),
            self.options.skips_damage,
        )?
        .write_all()
        {
            // Remove what was written, which would keep the node on the brink of evicting its pods.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                return remove_tree(&workspace).and(Err(error));
            }
            written => written?,
        };
        self.write_record(&workspace.join(TOP), &damage)?;
        let set_aside = self.displace()?;
        Durable.rename(&workspace.join(TOP), &target)?;
        remove_tree(&workspace).map(|()| Restored {
            is_new: true,
            set_aside,
            damage,
        })
    }

    /// Restores a snapshot as a volume of the class `sized`. An interrupted restore starts over.
    pub fn image(
        &self,
        open: impl FnOnce() -> io::Result<Snapshot>,
        shape: Shape,
    ) -> io::Result<Restored> {
        let (images, skips_damage) = (self.images, self.options.skips_damage);
        if !self.options.displaces && images.has_volume(self.name)? {
            return Ok(Restored::default());
        }
        let (snapshot, slot) = (open()?, Slot::Volume(self.name.to_owned()));
        let mut restored = Restored {
            is_new: true,
            ..Restored::default()
        };
        if shape.mode == Mode::Block {
            let nodes = snapshot.entries(&snapshot.find("")?)?;
            let [node] = &nodes[..] else {
                return Err(io::Error::other("the backup is not of a block volume"));
            };
            let draft = images
                .pool
                .allocate(Mode::Block.image_bytes(shape.capacity.max(node.meta.size)))?;
            restored.damage = writer::write_device(&snapshot, &draft, node, skips_damage)?;
            restored.set_aside = self.displace()?;
            images.publish(&draft, &slot, Mode::Block)?;
        } else {
            images.build(&slot, with_slack(shape).capacity, |root| {
                restored.damage =
                    Writer::resume(&snapshot, "", root, None, skips_damage)?.write_all()?;
                restored.set_aside = self.displace()?;
                Ok(())
            })?;
        }
        self.write_record(
            &images.directory(&slot)?.ok_or(io::ErrorKind::NotFound)?,
            &restored.damage,
        )?;
        Ok(restored)
    }

    /// Writes the lineage record of the restored copy. A copy that lacks files gets one that does
    /// not continue the backup, so that a schedule keeps the backup.
    fn write_record(&self, directory: &Path, damage: &Damage) -> io::Result<()> {
        match &self.options.lineage {
            Some(lineage) if damage.count > 0 => {
                record::write(directory, &Lineage::new(lineage.id()))
            }
            Some(lineage) => record::write(directory, lineage),
            None => Ok(()),
        }
    }

    /// Retires the directory and the image of this name if that is asked for, and returns their
    /// IDs.
    fn displace(&self) -> io::Result<Vec<String>> {
        if !self.options.displaces {
            return Ok(Vec::new());
        }
        self.images
            .retire_volume(self.name, Kind::Displaced, Fate::Kept)
    }
}
