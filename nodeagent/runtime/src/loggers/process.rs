//! Loggers and their pipes as `/proc` shows them. A shim tells nobody which process it has started.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use nix::sys::signal::Signal;
use tokio::io::unix::AsyncFd;

use crate::logs::{open_both_ends, open_reader};
use crate::processes::{parent, pidfd};

/// Before Linux 5.3 a process cannot wait for another's child, and loggers are left to themselves.
pub static HAS_PIDFD: LazyLock<bool> = LazyLock::new(|| {
    !pidfd(std::process::id())
        .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)))
});

pub struct Logger {
    pub binary: PathBuf,
    pid: u32,
    /// Unlike the pid, this never comes to mean another process.
    pidfd: AsyncFd<OwnedFd>,
    /// It is reaped when this is dropped.
    _child: Option<tokio::process::Child>,
}

impl Logger {
    fn open(pid: u32, binary: &Path) -> io::Result<Logger> {
        Ok(Logger {
            binary: binary.to_owned(),
            pid,
            pidfd: pidfd(pid)?,
            _child: None,
        })
    }

    pub fn of_child(child: tokio::process::Child, binary: &Path) -> io::Result<Logger> {
        let logger = Logger::open(child.id().ok_or(io::ErrorKind::NotFound)?, binary)?;
        Ok(Logger {
            _child: Some(child),
            ..logger
        })
    }

    pub async fn ended(&self) {
        // This fails only while the agent's runtime shuts down, which says nothing of the logger.
        if self.pidfd.readable().await.is_err() {
            std::future::pending().await
        }
    }

    pub fn signal(&self, signal: Signal) {
        // SAFETY: the descriptor is open, and the kernel takes a null pointer for the signal's
        // details.
        unsafe {
            libc::syscall(
                libc::SYS_pidfd_send_signal,
                self.pidfd.as_raw_fd(),
                signal as i32,
                0_usize,
                0,
            )
        };
    }

    pub fn has_deleted_file(&self) -> bool {
        open_files(self.pid).any(|(_, file)| {
            file.to_str()
                .is_some_and(|name| name.ends_with(".log (deleted)"))
        })
    }
}

/// The descriptors of a process, each with the name of its file. Reading these links touches no
/// file system.
fn open_files(pid: u32) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors
        .filter_map(|descriptor| Some((descriptor.path(), fs::read_link(descriptor.path()).ok()?)))
}

/// The loggers that write these logs, each with its pipes. Blocks.
pub fn find(logs: &HashSet<PathBuf>) -> io::Result<HashMap<PathBuf, (Logger, [File; 2])>> {
    let mut found = HashMap::new();
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc")?.take_while(|_| !logs.is_empty()) {
        pids.extend(
            entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<u32>().ok()),
        );
    }
    // The newest processes are usually the last.
    while let Some(pid) = pids.pop().filter(|_| found.len() < logs.len()) {
        let examined = binary_and_log(pid).and_then(|arguments| {
            if let Some((binary, log)) = arguments.filter(|(_, log)| logs.contains(log)) {
                found.insert(
                    log,
                    (
                        Logger::open(pid, &binary)?,
                        open_pipes(descriptors(pid, [3, 4]))?,
                    ),
                );
            }
            Ok(())
        });
        match examined {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {}
            outcome => outcome?,
        }
    }
    Ok(found)
}

/// `None` for a process that is no logger. One in a container may call itself whatever it likes.
fn binary_and_log(pid: u32) -> io::Result<Option<(PathBuf, PathBuf)>> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    if !fs::read(process.join("comm"))?.starts_with(b"logger-")
        || process.metadata()?.uid() != nix::unistd::geteuid().as_raw()
        || fs::read_link(process.join("ns/pid"))? != fs::read_link("/proc/self/ns/pid")?
    {
        return Ok(None);
    }
    let line = String::from_utf8_lossy(&fs::read(process.join("cmdline"))?).into_owned();
    let mut words = line.split('\0').map(PathBuf::from);
    Ok(words
        .next()
        .zip(words.skip_while(|word| word.as_os_str() != "path").nth(1)))
}

fn descriptors(pid: u32, numbers: [u8; 2]) -> [PathBuf; 2] {
    numbers.map(|number| format!("/proc/{pid}/fd/{number}").into())
}

/// Opens a container's stdout and stderr for reading.
pub fn open_pipes(paths: [PathBuf; 2]) -> io::Result<[File; 2]> {
    // A named pipe reports its end only to a reader that has seen a writer.
    let [stdout, stderr] =
        paths.map(|path| open_reader(&path).and_then(|pipe| open_both_ends(&path).map(|_| pipe)));
    Ok([stdout?, stderr?])
}

/// The pipes of a container whose logger died before the agent held them. The container chooses
/// what its own descriptors are, so the pipes are taken from its shim, which holds them too.
pub fn pipes_of_container(pid: u32) -> io::Result<[File; 2]> {
    let shim = parent(pid).ok_or(io::ErrorKind::NotFound)?;
    let [stdout, stderr] = descriptors(pid, [1, 2]).map(|descriptor| {
        let pipe = fs::read_link(descriptor)
            .ok()
            .filter(|name| name.to_string_lossy().starts_with("pipe:"))?;
        open_files(shim).find_map(|(descriptor, file)| (file == pipe).then_some(descriptor))
    });
    if stdout.is_none() && stderr.is_none() {
        return Err(io::Error::other(
            "it has ended, and the container's pipes cannot be found",
        ));
    }
    // After `2>&1` both are one pipe. A pipe without a writer stands in for the one that is
    // missing.
    let stderr = stderr.filter(|stderr| Some(stderr) != stdout.as_ref());
    let closed = || Ok(OwnedFd::from(io::pipe()?.0).into());
    let [stdout, stderr] =
        [stdout, stderr].map(|path| path.map_or_else(closed, |path| open_reader(&path)));
    Ok([stdout?, stderr?])
}
