//! Loop devices, through the ioctls of loop(4). A file never gets two devices, because two mounts
//! of one image would destroy it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::{Mode, SFlag, major, makedev, minor, mknod};

/// The sector size of the devices. Direct I/O to a file with shared blocks has to be in whole
/// blocks.
pub const SECTOR_BYTES: u32 = 4096;
/// How often a free device is requested, since other programs can take it first.
const MAX_ATTEMPTS: usize = 64;

// These are from linux/loop.h.
const LOOP_CLR_FD: libc::Ioctl = 0x4c01;
const LOOP_GET_STATUS64: libc::Ioctl = 0x4c05;
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4c07;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
const AUTOCLEAR: u32 = 4;
const DIRECT_IO: u32 = 16;

#[repr(C)]
#[derive(Default)]
struct Info {
    device: u64,
    inode: u64,
    unused: [u32; 9],
    flags: u32,
    names: [u64; 22],
}

#[repr(C)]
#[derive(Default)]
struct Configuration {
    descriptor: i32,
    block_size: u32,
    info: Info,
    reserved: [u64; 8],
}

const _: () = assert!(size_of::<Configuration>() == 304);

/// An open device, which keeps its file for as long as it is open.
pub struct LoopDevice {
    device: File,
    pub path: PathBuf,
}

/// Makes a call that takes no argument.
fn call(device: &File, request: libc::Ioctl) -> io::Result<i32> {
    // SAFETY: the descriptor is open, and the call gets no address.
    Ok(Errno::result(unsafe {
        libc::ioctl(device.as_raw_fd(), request, 0)
    })?)
}

/// Turns the error of a device that has no file, or is losing it, into `None`.
fn if_bound<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENXIO | libc::ENOENT)) => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Returns the directory in /sys of the block device with this number.
pub fn in_sysfs(number: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", major(number), minor(number)).into()
}

pub fn make_node(path: &Path, number: u64) -> io::Result<()> {
    match mknod(
        path,
        SFlag::S_IFBLK,
        Mode::from_bits_truncate(0o660),
        number,
    ) {
        Err(Errno::EEXIST) => Ok(()),
        made => Ok(made?),
    }
}

impl LoopDevice {
    /// Returns the image's device, or gives it one. With `is_transient`, the device goes with its
    /// last mount. The caller has a lock.
    pub fn attach(image: &File, is_transient: bool) -> io::Result<LoopDevice> {
        let flags = if is_transient { AUTOCLEAR } else { 0 };
        if let Some(found) = LoopDevice::find(image)? {
            // This device was detached while a process had it open. After the last close it could
            // pass to another file, while a pod uses it.
            let is_leaving = !is_transient && found.info()?.flags & AUTOCLEAR != 0;
            return if is_leaving {
                Err(io::Error::other(format!(
                    "{} is still in use",
                    found.path.display()
                )))
            } else {
                Ok(found)
            };
        }
        let control = File::open("/dev/loop-control")
            .map_err(|error| io::Error::other(format!("/dev/loop-control: {error}")))?;
        let info = Info {
            flags: flags | DIRECT_IO,
            ..Info::default()
        };
        let configuration = Configuration {
            descriptor: image.as_raw_fd(),
            block_size: SECTOR_BYTES,
            info,
            ..Default::default()
        };
        for _ in 0..MAX_ATTEMPTS {
            let name = format!("loop{}", call(&control, LOOP_CTL_GET_FREE)?);
            let Some(free) = if_bound(LoopDevice::open(name.as_ref(), true))? else {
                continue;
            };
            // SAFETY: the configuration has the kernel's layout, and is only read.
            match Errno::result(unsafe {
                libc::ioctl(
                    free.device.as_raw_fd(),
                    LOOP_CONFIGURE,
                    &raw const configuration,
                )
            }) {
                Err(Errno::EBUSY) => continue,
                configured => configured?,
            };
            // Disable discard, or `fstrim` would free the preallocated blocks. In a container, /sys
            // may be read-only.
            let _ =
                keelson_files::overwrite(format!("/sys/block/{name}/queue/discard_max_bytes"), "0");
            return Ok(free);
        }
        Err(io::Error::other(
            "other programs take each free loop device",
        ))
    }

    pub fn find(image: &File) -> io::Result<Option<LoopDevice>> {
        for entry in fs::read_dir("/sys/block")? {
            let entry = entry?;
            if entry.path().join("loop").exists()
                && let Some(device) = if_bound(LoopDevice::open(&entry.file_name(), false))?
                // A backing file that cannot be examined is on a failed disk. If the image can be
                // examined, it is therefore a different file.
                && device.serves(image).or_else(|_| image.metadata().map(|_| false))?
            {
                return Ok(Some(device));
            }
        }
        Ok(None)
    }

    pub fn by_number(number: u64) -> io::Result<LoopDevice> {
        let link = fs::read_link(in_sysfs(number))?;
        LoopDevice::open(link.file_name().unwrap_or_default(), false)
    }

    /// Opens a device by its name. Open it read-only where possible, because udev probes a device
    /// again whenever a writer has closed it.
    fn open(name: &OsStr, is_writable: bool) -> io::Result<LoopDevice> {
        let path = Path::new("/dev").join(name);
        // A container's /dev lacks the devices that were added after its start.
        if !path.exists() {
            let text = fs::read_to_string(Path::new("/sys/block").join(name).join("dev"))?;
            let number = text
                .trim()
                .split_once(':')
                .and_then(|(major, minor)| Some(makedev(major.parse().ok()?, minor.parse().ok()?)));
            make_node(&path, number.ok_or(io::ErrorKind::InvalidData)?)?;
        }
        Ok(LoopDevice {
            device: File::options().read(true).write(is_writable).open(&path)?,
            path,
        })
    }

    fn info(&self) -> io::Result<Info> {
        let mut info = Info::default();
        // SAFETY: `info` has the kernel's layout.
        Errno::result(unsafe {
            libc::ioctl(self.device.as_raw_fd(), LOOP_GET_STATUS64, &raw mut info)
        })?;
        Ok(info)
    }

    /// Returns the device and the inode of its file. Fails with EIO if the file system of that file
    /// has shut down.
    pub fn backing(&self) -> io::Result<Option<(u64, u64)>> {
        Ok(if_bound(self.info())?.map(|info| (info.device, info.inode)))
    }

    pub fn serves(&self, image: &File) -> io::Result<bool> {
        let image = image.metadata()?;
        Ok(self.backing()? == Some((image.dev(), image.ino())))
    }

    pub fn number(&self) -> io::Result<u64> {
        Ok(self.device.metadata()?.rdev())
    }

    /// Makes the device as long as its file is now.
    pub fn resize(&self) -> io::Result<()> {
        call(&self.device, LOOP_SET_CAPACITY).map(drop)
    }

    /// Detaches the device from its file, which takes effect when the last process has closed the
    /// device.
    pub fn detach(self) -> io::Result<()> {
        if_bound(call(&self.device, LOOP_CLR_FD)).map(drop)
    }
}
