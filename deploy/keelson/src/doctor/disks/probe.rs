//! What a directory may need of its file system. Each is tried, since a file system's name tells
//! neither its options nor its server's.

use std::ffi::{CStr, CString};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use keelson_machine::store::room;
use nix::errno::Errno;
use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::sys::statvfs::{FsFlags, Statvfs};

use crate::check::Status;

const FEW_INODES: u64 = 1000;
/// `struct vfs_cap_data` of revision 2, with CAP_NET_BIND_SERVICE.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Room,
    Locks,
    Modes,
    Owners,
    Links,
    Sockets,
    Execution,
    Checksums,
    Capabilities,
    Overlay,
    EntryTypes,
}

impl Need {
    /// How bad it is, what the disk does then, and the remedy.
    pub fn when_unmet(self) -> (Status, &'static str, &'static str) {
        const ANOTHER: &str = "mount a local file system such as ext4 or XFS there";
        match self {
            Need::Room => (
                Status::Warn,
                "is nearly full",
                "free some space, since by default pods are evicted below 10 %",
            ),
            Need::Locks => (Status::Fail, "has no file locks", ANOTHER),
            Need::Modes => (Status::Fail, "does not keep the modes of files", ANOTHER),
            Need::Owners => (Status::Fail, "does not keep the owners of files", ANOTHER),
            Need::Links => (Status::Fail, "has no symbolic links", ANOTHER),
            Need::Sockets => (Status::Fail, "takes no Unix sockets", ANOTHER),
            Need::Execution => (
                Status::Fail,
                "runs no programs",
                "mount it with the option exec",
            ),
            Need::Checksums => (
                Status::Warn,
                "has no extended attributes, so files get no checksums",
                ANOTHER,
            ),
            Need::Capabilities => (
                Status::Warn,
                "has no extended attributes for images' file capabilities",
                ANOTHER,
            ),
            Need::Overlay => (
                Status::Fail,
                "cannot hold the overlay mounts that containers start from",
                ANOTHER,
            ),
            Need::EntryTypes => (
                Status::Fail,
                "cannot serve containerd",
                "format it again; XFS needs ftype=1",
            ),
        }
    }

    /// `scratch` is a directory on the disk, which the caller removes.
    pub fn probe(self, scratch: &Path, usage: &Statvfs) -> io::Result<()> {
        let path = scratch.join(format!("{self:?}"));
        let file = || keelson_files::overwrite(&path, "").map(|()| &path);
        match self {
            Need::Room => room(usage),
            Need::Locks => Ok(File::open(file()?)?.try_lock()?),
            Need::Modes => {
                fs::set_permissions(file()?, Permissions::from_mode(0o640))?;
                unless(
                    path.metadata()?.mode() & 0o777 == 0o640,
                    "chmod has no effect",
                )
            }
            Need::Owners => match std::os::unix::fs::chown(file()?, Some(1), Some(1)) {
                // This user namespace has no such user.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
                changed => changed
                    .and_then(|()| unless(path.metadata()?.uid() == 1, "chown has no effect")),
            },
            Need::Links => std::os::unix::fs::symlink("target", &path),
            Need::Sockets => Ok(mknod(&path, SFlag::S_IFSOCK, Mode::S_IRUSR, 0)?),
            Need::Execution => unless(
                !usage.flags().contains(FsFlags::ST_NOEXEC),
                "it is mounted with noexec",
            ),
            Need::Checksums => set_attribute(file()?, c"user.keelson.probe", b"1"),
            Need::Capabilities => set_attribute(file()?, c"security.capability", &CAPABILITY),
            Need::Overlay => std::thread::scope(|scope| {
                scope
                    .spawn(|| overlay(scratch))
                    .join()
                    .expect("the thread does not panic")
            }),
            Need::EntryTypes => unless(
                has_entry_types(file().map(|_| scratch)?)?,
                "its directories have no d_type",
            ),
        }
    }
}

fn unless(holds: bool, otherwise: impl Into<String>) -> io::Result<()> {
    if holds {
        Ok(())
    } else {
        Err(io::Error::other(otherwise.into()))
    }
}

fn room(usage: &Statvfs) -> io::Result<()> {
    let free = usage
        .blocks_available()
        .saturating_mul(usage.fragment_size());
    let has_blocks = free >= room::ENOUGH && usage.blocks_available() >= usage.blocks() / 10;
    // A file system without a fixed number of either reports 0.
    unless(
        usage.blocks() == 0 || has_blocks,
        format!("{} MiB are free", free >> 20),
    )?;
    let inodes = usage.files_available();
    unless(
        usage.files() == 0 || inodes >= FEW_INODES.max(usage.files() / 20),
        format!("{inodes} inodes are free"),
    )
}

fn set_attribute(path: &Path, name: &CStr, value: &[u8]) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: both names end in NUL, and the value is as long as the kernel is told.
    let outcome = unsafe {
        libc::setxattr(
            path.as_ptr(),
            name.as_ptr(),
            value.as_ptr().cast(),
            value.len(),
            0,
        )
    };
    Ok(Errno::result(outcome).map(drop)?)
}

/// The standard library hides an unknown type.
fn has_entry_types(directory: &Path) -> io::Result<bool> {
    let path = CString::new(directory.as_os_str().as_bytes())?;
    // SAFETY: the name ends in NUL, the stream is used only while it is open, and an entry only
    // until the next is read.
    unsafe {
        let stream = libc::opendir(path.as_ptr());
        if stream.is_null() {
            return Err(io::Error::last_os_error());
        }
        let has_types =
            std::iter::from_fn(|| libc::readdir(stream).as_ref().map(|entry| entry.d_type))
                .any(|kind| kind == libc::DT_REG);
        libc::closedir(stream);
        Ok(has_types)
    }
}

/// Gives the calling thread a mount namespace of its own, so that no mount stays if the command is
/// killed.
fn overlay(scratch: &Path) -> io::Result<()> {
    let private = || {
        mount(
            None::<&str>,
            "/",
            None::<&str>,
            MsFlags::MS_REC | MsFlags::MS_PRIVATE,
            None::<&str>,
        )
    };
    if unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| private())
        .is_err()
    {
        // That says nothing about the disk.
        return Ok(());
    }
    nix::unistd::chdir(scratch)?;
    ["lower", "lower/replaced", "upper", "work", "merged"]
        .iter()
        .try_for_each(fs::create_dir)?;
    let attempt = |more: &str| {
        let options = format!("lowerdir=lower,upperdir=upper,workdir=work{more}");
        mount(
            Some("overlay"),
            "merged",
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        )?;
        // This takes a whiteout and an opaque directory, and the kernel mounts also where it can
        // write neither.
        let replaced =
            fs::remove_dir("merged/replaced").and_then(|()| fs::create_dir("merged/replaced"));
        umount2("merged", MntFlags::MNT_DETACH)?;
        replaced
    };
    let again = |more: &str| {
        ["upper", "work"]
            .iter()
            .try_for_each(|name| fs::remove_dir_all(name).and_then(|()| fs::create_dir(name)))?;
        attempt(more)
    };
    // Without `volatile` (Linux 5.10) the unmount syncs the whole disk. A user namespace needs
    // `userxattr`.
    attempt(",volatile")
        .or_else(|_| again(",userxattr"))
        .or_else(|_| again(""))
}
