//! Readings of the machine.

use std::io;
use std::path::Path;
use std::time::Duration;

use nix::sys::statvfs::{Statvfs, statvfs};

use crate::untrusted::blocking_within;

/// Raw readings.
#[derive(Clone, Copy, Debug)]
pub struct Machine {
    pub cpus: usize,
    pub memory_bytes: u64,
    /// The size of the file system that pods write to.
    pub disk_bytes: u64,
}

/// The file system that a path lies on, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    pub capacity: u64,
    /// To others than root.
    pub available: u64,
}

impl Disk {
    pub fn read(path: &Path) -> io::Result<Disk> {
        let status = statvfs(path)?;
        let unit = status.fragment_size();
        Ok(Disk {
            capacity: status.blocks() * unit,
            available: status.blocks_available() * unit,
        })
    }
}

/// Files that can still be made on the file system of a path, and how many it holds at most; 0
/// where there is no bound.
pub fn inodes(path: &Path) -> io::Result<(u64, u64)> {
    let status = statvfs(path)?;
    Ok((status.files_available(), status.files()))
}

/// The sizes of the file system of a directory, whose server may hang.
pub async fn status_within(directory: &Path, timeout: Duration) -> io::Result<Statvfs> {
    let (key, inside) = (
        format!("the file system of {}", directory.display()),
        directory.join("."),
    );
    Ok(blocking_within(&key, timeout, move || statvfs(&inside)).await??)
}

/// The kernel says "No space left on device" also when a disk has space and lacks inodes.
pub fn name_lack_of_inodes(error: io::Error, path: &Path) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::StorageFull => {
            io::Error::new(kind, keelson_files::describe(path, &error))
        }
        _ => error,
    }
}

impl Machine {
    /// Reads them; `root` lies on the disk that counts.
    pub fn read(root: &Path) -> io::Result<Machine> {
        let cpus = super::cpus::count()?;
        let memory_bytes = meminfo("MemTotal")?;
        Ok(Machine {
            cpus,
            memory_bytes,
            disk_bytes: Disk::read(root)?.capacity,
        })
    }
}

/// A field of /proc/meminfo, in bytes.
pub fn meminfo(field: &str) -> io::Result<u64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    text.lines()
        .find_map(|line| {
            let value = line.strip_prefix(field)?.strip_prefix(':')?;
            value.trim().strip_suffix(" kB")?.parse::<u64>().ok()
        })
        .map(|kib| kib * 1024)
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("/proc/meminfo has no {field}"),
            )
        })
}

/// How long all CPUs together have been busy.
pub fn busy() -> io::Result<Duration> {
    let text = std::fs::read_to_string("/proc/stat")?;
    // user, nice, system, idle, iowait, irq, softirq, steal (proc(5)), in hundredths of a second.
    // Time that a guest had is in user and nice, too.
    let ticks = text
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("cpu "))
        .into_iter()
        .flat_map(str::split_whitespace);
    let busy = ticks
        .take(7)
        .enumerate()
        .filter(|(index, _)| !matches!(index, 3 | 4));
    let hundredths: u64 = busy
        .filter_map(|(_, ticks)| ticks.parse::<u64>().ok())
        .sum();
    Ok(Duration::from_millis(hundredths * 10))
}

/// Threads that exist, and how many may.
pub fn pids() -> io::Result<(u64, u64)> {
    let invalid = |what: &str| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{what} is not readable"),
        )
    };
    let load = std::fs::read_to_string("/proc/loadavg")?;
    let used = load
        .split(' ')
        .nth(3)
        .and_then(|field| field.split_once('/')?.1.parse().ok());
    used.zip(most_threads(Path::new("/proc/sys/kernel")))
        .ok_or_else(|| invalid("/proc/loadavg or pid_max"))
}

/// Both settings bound them. Under systemd `pid_max` is four million, far more than `threads-max`
/// allows.
fn most_threads(settings: &Path) -> Option<u64> {
    let read = |name| {
        std::fs::read_to_string(settings.join(name))
            .ok()?
            .trim()
            .parse()
            .ok()
    };
    ["pid_max", "threads-max"]
        .into_iter()
        .filter_map(read)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_bound_on_threads_counts() {
        let settings = tempfile::tempdir().expect("a directory");
        for (name, value, most) in [
            ("pid_max", "4194304\n", 4_194_304),
            ("threads-max", "62000\n", 62_000),
        ] {
            std::fs::write(settings.path().join(name), value).expect("written");
            assert_eq!(most_threads(settings.path()), Some(most));
        }
    }

    #[test]
    fn this_machine_can_be_read() {
        let machine = Machine::read(Path::new("/")).expect("readings");
        assert!(machine.cpus > 0 && machine.memory_bytes > 0 && machine.disk_bytes > 0);
        assert!(!busy().expect("a reading").is_zero());
    }
}
