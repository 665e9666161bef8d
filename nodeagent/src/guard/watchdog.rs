//! The machine's watchdog device, as the kernel's Documentation/watchdog/watchdog-api.rst describes
//! it.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use keelson_fencing::WATCHDOG_TIMEOUT;
use keelson_fencing::holder::Watchdog;

/// A device that is closed after this byte stops. Closed otherwise, as when the guard is killed, it
/// keeps counting.
const MAGIC_CLOSE: &[u8] = b"V";

nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);

#[derive(Default)]
pub struct Device {
    file: Option<File>,
    /// An earlier guard was killed with the device armed, and this one has not opened it yet.
    is_abandoned: bool,
}

impl Device {
    /// Takes over the device in the state that an earlier guard has reported.
    pub(super) fn left_in(state: Watchdog) -> Device {
        Device {
            file: None,
            is_abandoned: matches!(state, Watchdog::Armed(_)),
        }
    }

    /// Feeds, stops or starves the device. Fails unless pods may count on it.
    pub fn apply(&mut self, state: Watchdog, path: Option<&Path>) -> io::Result<()> {
        match (state, &mut self.file, path) {
            (Watchdog::Starved, ..) => Err(io::Error::other("it is about to reset the machine")),
            (Watchdog::Armed(_), Some(file), _) => file.write_all(b"."),
            (Watchdog::Armed(_), None, Some(path)) => open(path).map(|file| {
                *self = Device {
                    file: Some(file),
                    is_abandoned: false,
                }
            }),
            (Watchdog::Disarmed, None, Some(path)) if self.is_abandoned => {
                self.is_abandoned = false;
                File::options()
                    .write(true)
                    .open(path)?
                    .write_all(MAGIC_CLOSE)
            }
            _ => self
                .file
                .take()
                .map_or(Ok(()), |mut file| file.write_all(MAGIC_CLOSE)),
        }
    }
}

/// Checks a path without opening it, which would arm the device.
pub fn check(path: &Path) -> io::Result<()> {
    let metadata = path.metadata()?;
    let number = format!(
        "/sys/dev/char/{}:{}",
        libc::major(metadata.rdev()),
        libc::minor(metadata.rdev())
    );
    let is_watchdog =
        std::fs::read_link(number).is_ok_and(|device| device.iter().any(|part| part == "watchdog"));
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
    Err(io::Error::other(format!(
        "{} does not take a timeout of {wanted} seconds",
        path.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_device_that_an_earlier_guard_left_armed_is_opened_to_stop_it() -> io::Result<()> {
        let armed = Watchdog::Armed(Default::default());
        for (left, next, written) in [
            (armed, Watchdog::Disarmed, "V"),
            (armed, Watchdog::Starved, ""),
            (Watchdog::Disarmed, Watchdog::Disarmed, ""),
        ] {
            let file = tempfile::NamedTempFile::new()?;
            let _ = Device::left_in(left).apply(next, Some(file.path()));
            assert_eq!(
                std::fs::read_to_string(file.path())?,
                written,
                "{left:?} to {next:?}"
            );
        }
        Ok(())
    }
}
