//! A disk whose power can be cut: a file system in a loop-mounted file.
//!
//! A cut loses the page cache and the journal's open transaction. It does not lose or reorder what
//! the block device has taken, as a drive's volatile cache can.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::libc;

use super::{Result, eventually, run};

/// `EXT4_IOC_SHUTDOWN` and `XFS_IOC_GOINGDOWN` are one request.
const SHUTDOWN: libc::c_ulong = 0x8004_587d;
const WITHOUT_JOURNAL_FLUSH: u32 = 2;
const LOOP_MAJOR: u64 = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

/// All calls must be made in one mount namespace. A namespace that is created while the disk is
/// mounted keeps it mounted.
pub struct Disk {
    image: tempfile::TempPath,
    mount_point: PathBuf,
}

impl Disk {
    /// A new file system with its default options, which is not mounted yet. Its file lies beside
    /// the mount point, or above. XFS needs 300 MB.
    pub fn format(file_system: FileSystem, bytes: u64, mount_point: &Path) -> Result<Disk> {
        let beside = mount_point
            .ancestors()
            .skip(1)
            .find(|above| above.exists())
            .unwrap_or(mount_point);
        let image = tempfile::Builder::new()
            .prefix("keelson-e2e-disk-")
            .tempfile_in(beside)?;
        image.as_file().set_len(bytes)?;
        let program = match file_system {
            FileSystem::Ext4 => "mkfs.ext4",
            FileSystem::Xfs => "mkfs.xfs",
        };
        succeed(program, &["-q".as_ref(), image.path()])?;
        Ok(Disk {
            image: image.into_temp_path(),
            mount_point: mount_point.to_owned(),
        })
    }

    /// After a cut this replays the journal, as a boot does.
    pub fn mount(&self) -> Result<()> {
        std::fs::create_dir_all(&self.mount_point)?;
        // `mount` would take up the old loop device, and with it the file system that was shut
        // down.
        self.wait_until_unused()?;
        succeed(
            "mount",
            &["-oloop".as_ref(), &self.image, &self.mount_point],
        )
    }

    fn wait_until_unused(&self) -> Result<()> {
        eventually("the disk is no longer in use", || {
            let devices = run(
                "losetup",
                &["--associated".as_ref(), self.image.as_os_str()],
                None,
            )?
            .stdout;
            if devices.is_empty() {
                Ok(())
            } else {
                Err(devices.into())
            }
        })
    }

    /// With all that is mounted below it.
    pub fn unmount(&self) -> Result<()> {
        succeed(
            "umount",
            &["--recursive".as_ref(), "--lazy".as_ref(), &self.mount_point],
        )
    }

    /// What the kernel's flusher does half a minute after a write, for the files that are `chosen`:
    /// it writes their pages and commits no journal.
    pub fn write_back(&self, mut chosen: impl FnMut(&Path) -> bool) -> Result<()> {
        let device = self.root()?.metadata()?.dev();
        let mut directories = vec![self.mount_point.clone()];
        while let Some(directory) = directories.pop() {
            // Files come and go meanwhile.
            for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                let Some(metadata) = entry
                    .metadata()
                    .ok()
                    .filter(|metadata| metadata.dev() == device)
                else {
                    continue;
                };
                if metadata.is_dir() {
                    directories.push(entry.path());
                } else if metadata.is_file()
                    && chosen(&entry.path())
                    && let Ok(file) = File::open(entry.path())
                {
                    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
                    // SAFETY: the descriptor is open, and the call touches no memory of ours.
                    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
                }
            }
        }
        Ok(())
    }

    /// From now on nothing reaches the disk, and every write and sync fails. End its users, then
    /// unmount it.
    pub fn cut(&self) -> Result<()> {
        let root = self.root()?;
        // SAFETY: the descriptor is open, and the kernel reads one integer that outlives the call.
        match unsafe { libc::ioctl(root.as_raw_fd(), SHUTDOWN, &WITHOUT_JOURNAL_FLUSH) } {
            0 => Ok(()),
            _ => Err(format!(
                "cannot shut the file system down: {}",
                std::io::Error::last_os_error()
            )
            .into()),
        }
    }

    /// For whoever wants to see it after the test.
    pub fn copy_to(&self, file: &Path) -> Result<()> {
        succeed("cp", &["--sparse=always".as_ref(), &self.image, file])
    }

    /// Takes a copy back, when the disk is no longer mounted.
    pub fn replace_by(&self, file: &Path) -> Result<()> {
        self.wait_until_unused()?;
        succeed("cp", &["--sparse=always".as_ref(), file, &self.image])
    }

    /// If the disk were not mounted, its mount point would be on the file system of the machine
    /// that runs the test.
    fn root(&self) -> Result<File> {
        let root = File::open(&self.mount_point)?;
        let device = root.metadata()?.dev();
        let (major, minor) = (nix::sys::stat::major(device), nix::sys::stat::minor(device));
        let backing =
            std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file"));
        if major != LOOP_MAJOR
            || !backing.is_ok_and(|backing| Path::new(backing.trim_end()) == &*self.image)
        {
            return Err(format!(
                "the test's disk is not mounted at {}",
                self.mount_point.display()
            )
            .into());
        }
        Ok(root)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // After a cut the file system cannot be opened, so nothing tells whether it is mounted but
        // the attempt.
        let _ = self.unmount();
    }
}

fn succeed(program: &str, arguments: &[&Path]) -> Result<()> {
    let output = run(program, arguments, None)?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(format!("{program} {arguments:?}: {}", output.stderr).into())
    }
}
