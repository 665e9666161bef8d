//! Finds and detaches the loop devices of given files. See loop(4).
//!
//! All of the machine shares these devices, and a number is reused at once. So each step checks the
//! backing file's device and inode on the descriptor through which it acts.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keelson_machine::files;

/// The kernel's `struct loop_info64`, of 232 bytes. It begins with `lo_device` and `lo_inode`.
type LoopInfo = [u64; 29];

nix::ioctl_none_bad!(loop_clr_fd, 0x4C01);
nix::ioctl_read_bad!(loop_get_status64, 0x4C05, LoopInfo);

pub struct LoopDevice {
    pub path: PathBuf,
    /// The device and the inode of the backing file.
    backing: [u64; 2],
}

/// Returns the devices that one of these files backs.
pub fn backed_by(images: &[PathBuf]) -> Vec<LoopDevice> {
    let (all, mut found) = (Path::new("/sys/block"), Vec::new());
    for name in files::names(all) {
        let Ok(shown) = std::fs::read(all.join(&name).join("loop/backing_file")) else {
            continue;
        };
        // A file that was attached before it got its name shows as deleted.
        let is_nameless = shown.ends_with(b" (deleted)\n");
        let shown = PathBuf::from(String::from_utf8_lossy(&shown).trim_end());
        // The path depends on the mount through which the file was opened. Its name only spares
        // unrelated devices an open.
        let candidates = images
            .iter()
            .filter(|image| is_nameless || image.file_name() == shown.file_name());
        let wanted = Vec::from_iter(
            candidates
                .filter_map(|image| image.metadata().ok())
                .map(|file| [file.dev(), file.ino()]),
        );
        let path = Path::new("/dev").join(name);
        if !wanted.is_empty()
            && let Some((_, backing)) = open(&path)
            && wanted.contains(&backing)
        {
            found.push(LoopDevice { path, backing });
        }
    }
    found
}

/// Opens a device that is attached, and also returns the device and the inode of its backing file.
fn open(path: &Path) -> Option<(File, [u64; 2])> {
    let (device, mut info) = (File::open(path).ok()?, LoopInfo::default());
    // SAFETY: the descriptor is open, and `info` has the size and the alignment of what the kernel
    // writes.
    unsafe { loop_get_status64(device.as_raw_fd(), &mut info) }.ok()?;
    Some((device, [info[0], info[1]]))
}

impl LoopDevice {
    fn reopen(&self) -> Option<File> {
        open(&self.path)
            .filter(|(_, backing)| *backing == self.backing)
            .map(|(device, _)| device)
    }

    pub fn is_attached(&self) -> bool {
        self.reopen().is_some()
    }

    /// The kernel detaches a device that is still open elsewhere when it is closed there.
    pub fn detach(&self) -> io::Result<()> {
        let Some(device) = self.reopen() else {
            return Ok(());
        };
        // SAFETY: the descriptor is open, and the call touches no memory of ours.
        unsafe { loop_clr_fd(device.as_raw_fd()) }?;
        Ok(())
    }
}
