//! The machine's watchdog device, as the kernel's Documentation/watchdog/watchdog-api.rst describes it.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use keelson_fencing::WATCHDOG_TIMEOUT;
use keelson_fencing::holder::Watchdog;

/// A device that is closed after this byte stops. Closed otherwise, as when the guard is killed, it keeps counting.
const MAGIC_CLOSE: &[u8] = b"V";

nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);

#[derive(Default)]
pub struct Device(Option<File>);

impl Device {
    /// Feeds, stops or starves the device. Fails unless pods may count on it.
    pub fn apply(&mut self, state: Watchdog, path: Option<&Path>) -> io::Result<()> {
        match (state, &mut self.0, path) {
            (Watchdog::Starved, ..) => Err(io::Error::other("it is about to reset the machine")),
            (Watchdog::Armed(_), Some(file), _) => file.write_all(b"."),
            (Watchdog::Armed(_), None, Some(path)) => open(path).map(|file| self.0 = Some(file)),
            _ => self.0.take().map_or(Ok(()), |mut file| file.write_all(MAGIC_CLOSE)),
        }
    }
}

/// Checks a path without opening it, which would arm the device.
pub fn check(path: &Path) -> io::Result<()> {
    let metadata = path.metadata()?;
    let number = format!("/sys/dev/char/{}:{}", libc::major(metadata.rdev()), libc::minor(metadata.rdev()));
    let is_watchdog = std::fs::read_link(number).is_ok_and(|device| device.iter().any(|part| part == "watchdog"));
    match metadata.file_type().is_char_device() && is_watchdog {
        true => Ok(()),
        false => Err(io::Error::other("it is no watchdog device")),
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut file = File::options().write(true).open(path)?;
    let wanted = WATCHDOG_TIMEOUT.as_secs() as libc::c_int;
    let mut seconds = wanted;
    // SAFETY: the descriptor is open, and the kernel reads and writes the one integer.
    let outcome = unsafe { set_timeout(file.as_raw_fd(), &raw mut seconds) };
    if outcome.is_ok() && seconds <= wanted {
        return Ok(file);
    }
    file.write_all(MAGIC_CLOSE)?;
    Err(io::Error::other(format!("{} does not take a timeout of {wanted} seconds", path.display())))
}
