//! Makes an image appear at its volume's path.
//!
//! That path lies within a mount: it is a directory in the image, or a device node in a small
//! tmpfs. So a reboot leaves neither an empty directory, nor a device node whose number may by then
//! be another tenant's.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use keelson_files::Volatile;
use keelson_volumes::storage::sized::{Mode, relative_path};
use nix::mount::{MsFlags, mount};

use super::loop_device::{self, LoopDevice, make_node};
use super::xfs::{self, Mount};
use crate::untrusted::if_found;

pub struct Attachment {
    path: PathBuf,
}

impl Attachment {
    pub fn new(folder: &Path, volume: &str) -> Attachment {
        Attachment {
            path: folder.join(relative_path(volume)),
        }
    }

    fn mount_point(&self) -> &Path {
        self.path.parent().expect("the path lies within its mount")
    }

    pub fn device(&self) -> io::Result<Option<LoopDevice>> {
        if_found(self.path.metadata().and_then(|found| {
            LoopDevice::by_number(if found.is_dir() {
                found.dev()
            } else {
                found.rdev()
            })
        }))
    }

    /// Returns the mode of a volume that is attached.
    pub fn mode(&self) -> Mode {
        if self.path.is_dir() {
            Mode::Filesystem
        } else {
            Mode::Block
        }
    }

    pub fn has_shut_down(&self) -> bool {
        self.path
            .metadata()
            .is_err_and(|error| xfs::is_shutdown(&error))
    }

    /// Returns true if the pool under the volume has shut down, even if the volume's own file
    /// system has not.
    pub fn is_dead(&self) -> bool {
        let backing = self
            .device()
            .and_then(|device| device.map(|device| device.backing()).transpose());
        backing.is_err_and(|error| xfs::is_shutdown(&error))
    }

    /// Returns how many sectors a mounted file system's device has written, or `None` for a block
    /// volume.
    pub fn written_sectors(&self) -> Option<u64> {
        let number = self
            .path
            .metadata()
            .ok()
            .filter(|found| found.is_dir())?
            .dev();
        // The field is the seventh, by the kernel's Documentation/block/stat.rst.
        let counts = std::fs::read_to_string(loop_device::in_sysfs(number).join("stat")).ok()?;
        counts.split_whitespace().nth(6)?.parse().ok()
    }

    pub fn serves(&self, image: &File) -> io::Result<bool> {
        self.device()?
            .map_or(Ok(false), |device| device.serves(image))
    }

    /// Attaches the image at the volume's path, and replaces whatever is there. The caller holds
    /// the image's lock.
    pub fn attach(&self, image: &File, mode: Mode) -> io::Result<()> {
        let point = self.mount_point();
        xfs::unmount(point)?;
        if mode == Mode::Filesystem {
            return Mount::new(image)?.attach(point);
        }
        Volatile.create_directory(point, 0o700)?;
        mount(
            Some("tmpfs"),
            point,
            Some("tmpfs"),
            MsFlags::empty(),
            Some("size=4k,mode=700"),
        )?;
        make_node(&self.path, LoopDevice::attach(image, false)?.number()?)
    }

    pub fn set_flags(&self, flags: u32) -> io::Result<()> {
        let flags =
            MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::from_bits_retain(flags.into());
        Ok(mount(
            None::<&str>,
            self.mount_point(),
            None::<&str>,
            flags,
            None::<&str>,
        )?)
    }

    /// Grows the file system or the loop device to the image's new length.
    pub fn resize(&self, length: u64) -> io::Result<()> {
        if self.path.is_dir() {
            xfs::grow(&self.path, length)
        } else {
            self.device()?.ok_or(io::ErrorKind::NotFound)?.resize()
        }
    }

    /// Writes all that the kernel has cached of the volume into its image.
    pub fn flush(&self) -> io::Result<()> {
        let sync = if self.path.is_dir() {
            keelson_files::sync_file_system
        } else {
            keelson_files::sync
        };
        if_found(sync(&self.path)).map(drop)
    }

    /// Removes the path, and frees the device of `image`. No pod may have the volume.
    pub fn detach(&self, image: Option<&File>) -> io::Result<()> {
        let device = match image {
            Some(image) => LoopDevice::find(image)?,
            // An image in a pool that has shut down cannot be opened.
            None => self.device().ok().flatten().filter(|_| self.is_dead()),
        };
        xfs::unmount(self.mount_point())?;
        if let Some(image) = image.filter(|_| device.is_some()) {
            // Touch the image, because the last writes have set no [mtime](super::mtimes). An error
            // is ignored, since a failed disk must not keep the volume attached.
            let _ = image.set_modified(std::time::SystemTime::now());
        }
        device.map_or(Ok(()), LoopDevice::detach)
    }
}
