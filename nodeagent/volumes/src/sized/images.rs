//! Creates, mounts, grows, rolls back and retires the images in a pool. Each step can be repeated.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keelson_files::{Durable, sync_file_system};
use keelson_volumes::copier::{SNAPSHOTS, STANDBYS, TOP};
use keelson_volumes::retired::{Fate, Kind, Owner};
use keelson_volumes::storage::sized::{MOUNTS, Mode, Shape, relative_path};
use serde::{Deserialize, Serialize};
use xattr::FileExt as _;

use super::attachment::Attachment;
use super::loop_device::LoopDevice;
use super::pool::Pool;
use super::xfs::{self, Mount};
use crate::image_files::{self, file_name, image_in, lock, names_in};
use crate::repository::plain_name;
use crate::retired::{Area, owner};
use crate::untrusted::if_found;
use crate::{extents, record};

const CONVERTED: &str = ".converted";
const BASELINES: &str = ".baselines";
/// The kernel frees a device a moment after its last mount has gone.
const DETACH_TIMEOUT: Duration = Duration::from_secs(10);
/// The attribute of an image that has the ID of its last rollback.
const ROLLBACK: &str = "user.keelson.rollback";
/// The attribute of a volume's image that has the generation at which it ceased to be a standby's
/// copy.
pub const GENERATION: &str = "user.keelson.generation";

/// Identifies an image by its purpose and its name, which together give its directory in the pool.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Slot {
    Volume(String),
    Snapshot(String),
    /// The copy of a directory volume, until the cluster has committed its conversion.
    Converted(String),
    /// The copy of a volume of another node.
    Standby(String),
    /// The blocks of a volume that its standby is known to have.
    Baseline(String),
}

#[derive(Clone, Debug)]
pub struct Images {
    pub pool: Pool,
}

impl Images {
    /// Returns the slot's directory, or `None` if the node has no pool or the slot's name is no
    /// valid file name.
    pub(crate) fn directory(&self, slot: &Slot) -> io::Result<Option<PathBuf>> {
        let (parent, name) = match slot {
            Slot::Volume(name) => ("", name),
            Slot::Snapshot(id) => (SNAPSHOTS, id),
            Slot::Converted(name) => (CONVERTED, name),
            Slot::Standby(name) => (STANDBYS, name),
            Slot::Baseline(name) => (BASELINES, name),
        };
        let Ok(name) = plain_name(name.as_ref()) else {
            return Ok(None);
        };
        Ok(self.pool.root()?.map(|root| root.join(parent).join(name)))
    }

    pub fn find(&self, slot: &Slot) -> io::Result<Option<(File, Mode)>> {
        self.directory(slot)?
            .map_or(Ok(None), |directory| image_in(&directory))
    }

    pub fn has_volume(&self, name: &str) -> io::Result<bool> {
        Ok(self.find(&Slot::Volume(name.to_owned()))?.is_some())
    }

    /// Opens an image that must exist, and have this mode.
    pub(super) fn open(&self, slot: &Slot, mode: Mode) -> io::Result<File> {
        let (Slot::Volume(name)
        | Slot::Snapshot(name)
        | Slot::Converted(name)
        | Slot::Standby(name)
        | Slot::Baseline(name)) = slot;
        match self.find(slot)? {
            Some((image, found)) if found == mode => Ok(image),
            Some((_, found)) => Err(io::Error::other(format!(
                "{name} has the volumeMode {found:?}, and not {mode:?}"
            ))),
            None => Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("the data of {name} is not on this node"),
            )),
        }
    }

    /// Locks a volume's image, if it has one, so that no other thread or process attaches or
    /// replaces it.
    fn lock(&self, name: &str) -> io::Result<Option<File>> {
        self.directory(&Slot::Volume(name.to_owned()))?
            .map_or(Ok(None), |directory| if_found(lock(&directory)))
    }

    pub(super) fn attachment(&self, name: &str) -> Attachment {
        Attachment::new(&self.pool.folder, name)
    }

    /// Returns the directory that a backup reads for a volume of any class. For a block volume,
    /// that is the directory with its image.
    pub(crate) fn content(&self, name: &str) -> io::Result<PathBuf> {
        let (plain, slot) = (
            self.pool.folder.join(plain_name(name.as_ref())?),
            Slot::Volume(name.to_owned()),
        );
        Ok(
            match if plain.exists() {
                None
            } else {
                self.find(&slot)?
            } {
                Some((_, Mode::Filesystem)) => self.pool.folder.join(relative_path(name)),
                Some((_, Mode::Block)) => self.directory(&slot)?.unwrap_or(plain),
                None => plain,
            },
        )
    }

    /// Returns the directory that carries a volume's [record]: the volume itself, or the directory
    /// with its image. Returns `None` if the node has no copy.
    pub(crate) fn copy_directory(&self, name: &str) -> io::Result<Option<PathBuf>> {
        let plain = self.pool.folder.join(plain_name(name.as_ref())?);
        if plain.try_exists()? {
            return Ok(Some(plain));
        }
        if self.has_volume(name)? {
            self.directory(&Slot::Volume(name.to_owned()))
        } else {
            Ok(None)
        }
    }

    /// Notes whose data a volume's copy is, if the node has one.
    pub fn note_owner(&self, name: &str, owner: &Owner) -> io::Result<()> {
        self.copy_directory(name).map(|copy| {
            copy.iter()
                .for_each(|directory| owner::write(directory, owner))
        })
    }

    /// Notes the VolumeSnapshot to which a snapshot's data belongs.
    pub fn note_snapshot_owner(&self, id: &str, owner: &Owner) -> io::Result<()> {
        self.directory(&Slot::Snapshot(id.to_owned()))?
            .inspect(|directory| owner::write(directory, owner));
        Ok(())
    }

    /// Fails if the volume has an image with a file system that does not mount, with `InvalidData`
    /// if that is damaged.
    pub(crate) fn check_mount(&self, name: &str) -> io::Result<()> {
        let _lock = self.lock(name)?;
        let Some((image, Mode::Filesystem)) = self.find(&Slot::Volume(name.to_owned()))? else {
            return Ok(());
        };
        if self.attachment(name).serves(&image)? {
            return Ok(());
        }
        self.try_mount(&image)
    }

    fn try_mount(&self, image: &File) -> io::Result<()> {
        // The volume may be attached before this mount's device has gone, and then goes on with
        // that.
        let untimed = xfs::reopen_without_times(&self.pool.create()?, image);
        let mount = Mount::new(untimed.as_ref().unwrap_or(image))?;
        std::fs::read_dir(mount.path().join(TOP))?
            .next()
            .transpose()
            .map(drop)
    }

    /// Links a draft into a slot, durably. Fails if the slot has an image.
    pub(crate) fn publish(&self, draft: &File, slot: &Slot, mode: Mode) -> io::Result<()> {
        let directory = self.directory(slot)?.ok_or(io::ErrorKind::NotFound)?;
        Area::new(&self.pool.create()?).create()?;
        Durable.create_directory(&directory, 0o700)?;
        image_files::link(draft, &directory.join(file_name(mode)))
    }

    /// Creates an empty volume. The caller knows that it has had no data.
    pub fn create(&self, name: &str, shape: Shape) -> io::Result<()> {
        let slot = Slot::Volume(name.to_owned());
        match shape.mode {
            _ if self.has_volume(name)? => return Ok(()),
            Mode::Block => self.publish(
                &self.pool.allocate(shape.image_bytes())?,
                &slot,
                Mode::Block,
            ),
            // The directory is world-writable, because a pod may write to it as any user.
            Mode::Filesystem => self.build(&slot, shape.capacity, |root| {
                Durable.create_directory(&root.join(TOP), 0o777)
            }),
        }?;
        record::begin(&self.directory(&slot)?.ok_or(io::ErrorKind::NotFound)?)
    }

    /// Creates an image with a file system, in whose root `fill` creates [`TOP`].
    pub(crate) fn build(
        &self,
        slot: &Slot,
        capacity: u64,
        fill: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let draft = self.pool.allocate(Mode::Filesystem.image_bytes(capacity))?;
        xfs::format(&draft, false)?;
        let mount = Mount::new(&draft)?;
        fill(&mount.path())?;
        sync_file_system(&mount.path())?;
        drop(mount);
        self.publish(&draft, slot, Mode::Filesystem)
    }

    /// Creates a volume with the content of a snapshot.
    pub fn create_from(&self, name: &str, shape: Shape, snapshot: &str) -> io::Result<()> {
        if self.has_volume(name)? {
            return Ok(());
        }
        let _room = self.pool.make_room(shape.image_bytes())?;
        let copy = self.copy(snapshot, shape)?;
        extents::fill(&copy, copy.metadata()?.len())?;
        self.publish(&copy, &Slot::Volume(name.to_owned()), shape.mode)
    }

    /// Returns a draft that shares a snapshot's blocks, and is long enough for `shape`.
    fn copy(&self, snapshot: &str, shape: Shape) -> io::Result<File> {
        let source = self.open(&Slot::Snapshot(snapshot.to_owned()), shape.mode)?;
        let (copy, length) = (
            image_files::draft(&self.pool.create()?)?,
            source.metadata()?.len(),
        );
        extents::share(&source, &copy, 0..length)?;
        copy.set_len(length.max(shape.image_bytes())).map(|()| copy)
    }

    /// Gives a volume the content of a snapshot, unless that was done under this ID, and retires
    /// its present content. No pod may have the volume.
    pub fn roll_back(&self, name: &str, shape: Shape, snapshot: &str, id: &str) -> io::Result<()> {
        let (_lock, root) = (self.lock(name)?, self.pool.create()?);
        self.retire_replaced(name)?;
        let present = self.open(&Slot::Volume(name.to_owned()), shape.mode)?;
        if present.get_xattr(ROLLBACK)?.as_deref() == Some(id.as_bytes()) {
            return Ok(());
        }
        let (room, copy, temporary) = (
            lock(&root)?,
            self.copy(snapshot, shape)?,
            root.join(".rollback"),
        );
        if copy.metadata()?.len() > present.metadata()?.len() {
            return Err(io::Error::other(
                "the snapshot is larger than the volume: raise the claim's request first",
            ));
        }
        copy.set_len(present.metadata()?.len())?;
        copy.set_xattr(ROLLBACK, id.as_bytes())?;
        present
            .get_xattr(GENERATION)?
            .map_or(Ok(()), |generation| copy.set_xattr(GENERATION, &generation))?;
        Durable.remove(&temporary)?;
        image_files::link(&copy, &temporary)?;
        // Any other error may come from a full disk, on which a rollback has to work.
        if shape.mode == Mode::Filesystem
            && self
                .try_mount(&copy)
                .is_err_and(|error| error.kind() == io::ErrorKind::InvalidData)
        {
            Durable.remove(&temporary)?;
            return Err(io::Error::other(
                "the snapshot is damaged and does not mount, so the volume stays as it is",
            ));
        }
        self.attachment(name).detach(Some(&present))?;
        Area::new(&root).retire_reflink(
            &root.join(name),
            name,
            Kind::BeforeRollback,
            Fate::Released,
        )?;
        Durable.rename(&temporary, &root.join(name).join(file_name(shape.mode)))?;
        present.set_len(0)?;
        drop(room);
        // If the pool has no room for both, the retired copy gives way. So a rollback works on a
        // full disk.
        let _ = self.pool.make_room(0);
        Ok(())
    }

    /// Makes a volume appear at its path. Returns false if the node has no image of it.
    pub fn attach(&self, name: &str, mode: Mode) -> io::Result<bool> {
        let (_lock, attachment) = (self.lock(name)?, self.attachment(name));
        let Some(image) = if_found(self.open(&Slot::Volume(name.to_owned()), mode))? else {
            return Ok(false);
        };
        if !attachment.serves(&image)? {
            self.retire_replaced(name)?;
            let length = image.metadata()?.len();
            // A copied image may have holes, and be longer than its file system. Errors are
            // ignored, since a full disk must not keep pods from the data.
            let _ = extents::fill(&image, length);
            // [`super::mtimes`] explains why writes should set no times. Where the kernel rejects
            // this, a database's commits are only slower.
            let untimed = match mode {
                Mode::Filesystem => xfs::reopen_without_times(&self.pool.create()?, &image).ok(),
                Mode::Block => None,
            };
            attachment.attach(untimed.as_ref().unwrap_or(&image), mode)?;
            let _ = attachment.resize(length);
        }
        Ok(true)
    }

    /// Gives the mount of an attached volume these flags of mount(2). Containers inherit them when
    /// they start.
    pub fn set_mount_flags(&self, name: &str, flags: u32) -> io::Result<()> {
        self.attachment(name).set_flags(flags)
    }

    /// Writes all that the kernel has cached of a volume into its image.
    pub fn flush(&self, name: &str) -> io::Result<()> {
        self.attachment(name).flush()
    }

    /// Removes a volume's path. No pod may have the volume.
    pub fn detach(&self, name: &str) -> io::Result<()> {
        // Locking and opening both fail if the pool has shut down, and the pool can be mounted
        // again only when its volumes are detached.
        let (_lock, image) = (
            self.lock(name),
            self.find(&Slot::Volume(name.to_owned())).ok().flatten(),
        );
        self.retire_replaced(name)?;
        self.attachment(name)
            .detach(image.as_ref().map(|(image, _)| image))
    }

    /// Like [`Images::detach`], but fails unless the image's device goes, as it does not while
    /// another mount has the file system.
    pub fn detach_wholly(&self, name: &str) -> io::Result<()> {
        self.detach(name)?;
        let (image, _) = self
            .find(&Slot::Volume(name.to_owned()))?
            .ok_or(io::ErrorKind::NotFound)?;
        let deadline = Instant::now() + DETACH_TIMEOUT;
        while LoopDevice::find(&image)?.is_some() {
            if deadline < Instant::now() {
                return Err(io::Error::other(
                    "another process still has the volume mounted",
                ));
            }
            std::thread::sleep(DETACH_TIMEOUT / 100);
        }
        Ok(())
    }

    /// Removes a volume's path, and has `rename` take its directory away, so that it cannot be
    /// attached again. No pod may have the volume.
    pub(crate) fn detach_and<T>(
        &self,
        name: &str,
        rename: impl FnOnce(&Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let _lock = self.lock(name)?;
        let (image, _) = self
            .find(&Slot::Volume(name.to_owned()))?
            .ok_or(io::ErrorKind::NotFound)?;
        self.retire_replaced(name)?;
        self.attachment(name).detach(Some(&image))?;
        image_files::sync(&image)?;
        rename(&self.pool.create()?.join(name))
    }

    /// Grows a volume that is attached, also while pods use it.
    pub fn grow(&self, name: &str, shape: Shape) -> io::Result<()> {
        let _lock = self.lock(name)?;
        let image = self.open(&Slot::Volume(name.to_owned()), shape.mode)?;
        let present = image.metadata()?.len();
        if present < shape.image_bytes() {
            let _room = self.pool.make_room(shape.image_bytes() - present)?;
            extents::allocate(&image, present..shape.image_bytes())?;
        }
        // XFS does not mount from an image that a power cut has made shorter than itself.
        keelson_files::sync(&image_files::descriptor_path(&image))?;
        self.attachment(name)
            .resize(present.max(shape.image_bytes()))
    }

    /// Returns the volumes whose file system or pool has shut down, or whose image was replaced.
    /// They have to be detached and attached again.
    pub fn shut_down(&self) -> io::Result<Vec<String>> {
        let has_failed = if self.pool.root().is_ok() {
            Attachment::has_shut_down
        } else {
            Attachment::is_dead
        };
        Ok(names_in(&self.pool.path(MOUNTS))?
            .into_iter()
            .filter(|name| has_failed(&self.attachment(name)) || self.is_replaced(name))
            .collect())
    }

    /// Returns the bytes in use of each volume that is attached. A block volume counts as full.
    pub fn used_bytes(&self) -> io::Result<Vec<(String, u64)>> {
        let used = |name: &str| match self.find(&Slot::Volume(name.to_owned())).ok()?? {
            (image, Mode::Block) => Some(image.metadata().ok()?.len()),
            _ => crate::kernel::Disk::of(File::open(self.content(name).ok()?).ok()?)
                .ok()
                .map(|disk| disk.size - disk.free),
        };
        Ok(names_in(&self.pool.path(MOUNTS))?
            .into_iter()
            .filter_map(|name| used(&name).map(|bytes| (name, bytes)))
            .collect())
    }

    /// Returns the IDs of the snapshots whose data is on this node.
    pub fn snapshots(&self) -> io::Result<Vec<String>> {
        let Some(parent) = self.pool.root()?.map(|root| root.join(SNAPSHOTS)) else {
            return Ok(Vec::new());
        };
        let has_image = |id: &String| {
            [Mode::Filesystem, Mode::Block]
                .iter()
                .any(|mode| parent.join(id).join(file_name(*mode)).is_file())
        };
        Ok(names_in(&parent)?.into_iter().filter(has_image).collect())
    }

    /// Returns the volumes that have a [`Slot::Converted`].
    pub fn converted(&self) -> io::Result<Vec<String>> {
        self.pool
            .root()?
            .map_or(Ok(Vec::new()), |root| names_in(&root.join(CONVERTED)))
    }

    /// Returns the volumes that have a [`Slot::Baseline`].
    pub fn baselines(&self) -> io::Result<Vec<String>> {
        let mut names = self
            .pool
            .root()?
            .map_or(Ok(Vec::new()), |root| names_in(&root.join(BASELINES)))?;
        // A crash can leave the directory without its image.
        names.retain(|name| matches!(self.find(&Slot::Baseline(name.clone())), Ok(Some(_))));
        Ok(names)
    }

    /// Puts a volume's converted copy in the place of its directory, if that is yet to be done. The
    /// directory is retired first, so that objects that are restored from before the conversion
    /// never find it.
    pub fn finish_conversion(&self, name: &str) -> io::Result<()> {
        let Some(copy) = self
            .directory(&Slot::Converted(name.to_owned()))?
            .filter(|copy| copy.exists())
        else {
            return Ok(());
        };
        record::read(&self.pool.folder.join(name))
            .map_or(Ok(()), |lineage| record::write(&copy, &lineage))?;
        // The conversion has read all of the image back.
        Area::new(&self.pool.folder).retire(
            &self.pool.folder.join(name),
            name,
            Kind::Converted,
            Fate::Released,
        )?;
        if_found(Durable.rename(&copy, &self.pool.create()?.join(name))).map(drop)
    }
}
