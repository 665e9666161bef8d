//! Formats, mounts and grows XFS in a file.

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use keelson_files::Volatile;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

use super::loop_device::{LoopDevice, SECTOR_BYTES};
use crate::image_files::descriptor_path;
use crate::kernel::Disk;
use crate::untrusted::if_found;

const BLOCK_BYTES: u64 = 4096;
/// The share of the space that inodes may take. Each growth has to state it again.
const MAX_INODE_PERCENT: u32 = 25;
/// XFS keeps 8,192 blocks and a few more for itself. On Linux 7.3, statfs(2) was seen to count them
/// as free.
const RESERVED_BYTES: u64 = 36 << 20;
/// The length up to which an image is formatted with two allocation groups, the minimum. XFS grows
/// by groups of the initial size, so large groups keep their number low.
pub const TWO_GROUPS_BYTES: u64 = 8 << 30;
/// The features of a new file system, which Linux 5.10 can mount whatever newer tools would choose:
/// a volume may move to an older node. A feature is passed only to a mkfs.xfs that knows it, since
/// others reject the name.
const FEATURES: [(&str, &str, u8); 6] = [
    ("-m", "bigtime", 1),
    ("-m", "rmapbt", 0),
    ("-m", "metadir", 0),
    ("-i", "nrext64", 0),
    ("-i", "exchange", 0),
    ("-n", "parent", 0),
];

pub fn find_mkfs() -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    let found = directories
        .map(|directory| directory.join("mkfs.xfs"))
        .find(|program| program.is_file());
    found.ok_or_else(|| io::Error::other("mkfs.xfs is missing: install the package xfsprogs"))
}

/// Formats a file that has never had a name, and so holds nobody's data. Reflinks cost almost a
/// percent of the space.
pub fn format(draft: &File, has_reflinks: bool) -> io::Result<()> {
    let (program, file) = (find_mkfs()?, draft.metadata()?);
    if file.nlink() > 0 {
        return Err(io::Error::other(
            "a file that may hold data is never formatted",
        ));
    }
    let usage = String::from_utf8_lossy(&Command::new(&program).output()?.stderr).into_owned();
    let mut mkfs = Command::new(program);
    // Without -K, mkfs.xfs discards the preallocated blocks.
    let fixed = format!(
        "-q -K -b size={BLOCK_BYTES} -s size={SECTOR_BYTES} -l size=64m -i maxpct={MAX_INODE_PERCENT}"
    );
    mkfs.args(fixed.split(' '))
        .args(["-m", &format!("reflink={}", u8::from(has_reflinks))]);
    for (section, name, value) in FEATURES
        .into_iter()
        .filter(|(_, name, _)| usage.contains(&format!("{name}=")))
    {
        mkfs.args([section, &format!("{name}={value}")]);
    }
    if file.len() <= TWO_GROUPS_BYTES {
        mkfs.args(["-d", "agcount=2"]);
    }
    let output = mkfs
        .arg("/proc/self/fd/0")
        .stdin(draft.try_clone()?)
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "mkfs.xfs has failed: {:.300}",
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}

/// A detached mount, as fsmount(2) creates it. The mount ends when it is dropped or its process
/// dies, unless it has been attached.
pub struct Mount(OwnedFd);

impl Mount {
    /// Mounts an image, and replays its log. If the image is still mounted in another namespace,
    /// both mounts share one file system.
    pub fn new(image: &File) -> io::Result<Mount> {
        let device = LoopDevice::attach(image, true)?;
        let mount =
            Mount::of_device(&CString::new(device.path.as_os_str().as_bytes())?).map_err(|errno| match errno {
                Errno::ENODEV => io::Error::other("the kernel has no XFS: install its modules"),
                _ => {
                    // XFS returns these for a wrong magic number, corrupt metadata and a wrong
                    // checksum (xfs_linux.h).
                    let is_damaged = [Errno::EINVAL, Errno::EUCLEAN, Errno::EBADMSG].contains(&errno);
                    let kind = if is_damaged { io::ErrorKind::InvalidData } else { io::ErrorKind::Other };
                    let why = errno.desc();
                    let why = format!("cannot mount the image, which stays as it is: {why}; see `dmesg` on its node");
                    io::Error::new(kind, why)
                }
            })?;
        match mount.path().metadata() {
            Ok(_) => Ok(mount),
            Err(_) => Err(io::Error::other(format!(
                "its file system has shut down, and {} is still in use",
                device.path.display()
            ))),
        }
    }

    fn of_device(device: &CStr) -> nix::Result<Mount> {
        let address = |text: Option<&CStr>| text.map_or(std::ptr::null(), CStr::as_ptr);
        // `nouuid` is needed because a copy keeps the UUID of its source. Changing the UUID would
        // need a clean log.
        let steps = [
            (libc::FSCONFIG_SET_STRING, Some(c"source"), Some(device)),
            (libc::FSCONFIG_SET_FLAG, Some(c"nouuid"), None),
            (libc::FSCONFIG_CMD_CREATE, None, None),
        ];
        // SAFETY: the calls get C strings that outlive them, and fsopen(2) and fsmount(2) each
        // return a new descriptor.
        unsafe {
            let own = |result: libc::c_long| {
                Errno::result(result).map(|descriptor| OwnedFd::from_raw_fd(descriptor as i32))
            };
            let context = own(libc::syscall(
                libc::SYS_fsopen,
                c"xfs".as_ptr(),
                libc::FSOPEN_CLOEXEC,
            ))?;
            for (command, key, value) in steps {
                Errno::result(libc::syscall(
                    libc::SYS_fsconfig,
                    context.as_raw_fd(),
                    command,
                    address(key),
                    address(value),
                    0,
                ))?;
            }
            own(libc::syscall(
                libc::SYS_fsmount,
                context.as_raw_fd(),
                libc::FSMOUNT_CLOEXEC,
                0,
            ))
            .map(Mount)
        }
    }

    /// Returns a path by which this process reaches the mount's root.
    pub fn path(&self) -> PathBuf {
        descriptor_path(&self.0)
    }

    pub fn attach(self, point: &Path) -> io::Result<()> {
        Volatile.create_directory(point, 0o700)?;
        let (point, flags) = (
            CString::new(point.as_os_str().as_bytes())?,
            libc::MOVE_MOUNT_F_EMPTY_PATH,
        );
        // SAFETY: the call gets an open descriptor, and C strings that outlive it.
        Errno::result(unsafe {
            libc::syscall(
                libc::SYS_move_mount,
                self.0.as_raw_fd(),
                c"".as_ptr(),
                libc::AT_FDCWD,
                point.as_ptr(),
                flags,
            )
        })?;
        Ok(())
    }
}

/// Returns how many bytes can surely be allocated on the XFS that has this file.
pub fn free_bytes(file: &File) -> io::Result<u64> {
    Ok(Disk::of(file)?.free.saturating_sub(RESERVED_BYTES))
}

/// Unmounts and removes a mount point. The removal also ends its copies in the namespaces of pods
/// that have the host's root.
pub fn unmount(point: &Path) -> io::Result<()> {
    while umount2(point, MntFlags::MNT_DETACH).is_ok() {}
    if_found(fs::remove_dir(point)).map(drop)
}

/// Makes a mounted file system fill its image, which has this length now.
pub fn grow(root: &Path, length: u64) -> io::Result<()> {
    /// This is `xfs_growfs_data` of xfs_fs.h.
    #[repr(C)]
    struct Growth {
        blocks: u64,
        max_inode_percent: u32,
    }
    let (root, growth) = (
        File::open(root)?,
        Growth {
            blocks: length / BLOCK_BYTES,
            max_inode_percent: MAX_INODE_PERCENT,
        },
    );
    LoopDevice::by_number(root.metadata()?.dev())?.resize()?;
    // SAFETY: the argument has the kernel's layout, and is only read.
    Errno::result(unsafe {
        libc::ioctl(
            root.as_raw_fd(),
            libc::_IOW::<Growth>(b'X'.into(), 110),
            &raw const growth,
        )
    })?;
    Ok(())
}

/// Opens a file of the XFS that has `directory` once more, so that writes through it leave its
/// mtime and ctime as they are.
///
/// That is what XFS does for a file that is opened by its own handle (`xfs_open_by_handle` sets
/// `FMODE_NOCMTIME`).
pub fn reopen_without_times(directory: &Path, file: &File) -> io::Result<File> {
    /// This is `xfs_fsop_handlereq` of xfs_fs.h.
    #[repr(C)]
    struct Request {
        descriptor: i32,
        path: *const u8,
        flags: i32,
        handle: *const u64,
        handle_bytes: u32,
        new_handle: *mut u64,
        new_handle_bytes: *mut u32,
    }
    const FD_TO_HANDLE: libc::Ioctl = libc::_IOWR::<Request>(b'X' as u32, 106);
    const OPEN_BY_HANDLE: libc::Ioctl = libc::_IOWR::<Request>(b'X' as u32, 107);
    // An `xfs_handle` has 24 bytes.
    let (directory, mut handle, mut length) = (File::open(directory)?, [0_u64; 3], 0);
    let address = handle.as_mut_ptr();
    let request = Request {
        descriptor: file.as_raw_fd(),
        path: std::ptr::null(),
        flags: libc::O_RDWR,
        handle: address,
        handle_bytes: size_of_val(&handle) as u32,
        new_handle: address,
        new_handle_bytes: &raw mut length,
    };
    // SAFETY: the request has the kernel's layout, and points to room for a handle and its length.
    // The second call returns a new descriptor.
    let inheritable = unsafe {
        Errno::result(libc::ioctl(
            file.as_raw_fd(),
            FD_TO_HANDLE,
            &raw const request,
        ))?;
        File::from_raw_fd(Errno::result(libc::ioctl(
            directory.as_raw_fd(),
            OPEN_BY_HANDLE,
            &raw const request,
        ))?)
    };
    // The call cannot set `FD_CLOEXEC`, and a duplicate has it.
    inheritable.try_clone()
}

/// Returns true for the error of a file system that has shut down. XFS shuts down when it cannot
/// write its log, and then fails each call with EIO until it is mounted again.
pub fn is_shutdown(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}
