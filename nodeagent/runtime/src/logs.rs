//! Where a container's output goes.
//!
//! A decision, and why: containers must go on running *and logging* while the agent is dead, and
//! the log needs the time at which each line was written. containerd's `file://` writes no times,
//! so the format cannot be made when it is read; FIFOs read by the agent fill up, and block the
//! container, as soon as the agent is gone. So each container has a logger of its own,
//! `pause/logger.rs`: started by the shim (`binary://`), it reads the container's pipes and writes
//! the log, rotates it, and needs nobody. It is static and has no standard library: some tens of
//! kilobytes.
//!
//! A shim offers no stdin beside `binary://`, unless there is a terminal. A container with a stdin
//! and no terminal gets FIFOs, which the same logger reads, started by the agent. While it runs,
//! the agent also [supervises](super::loggers) all of them.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use keelson_files::Volatile;
use nix::sys::stat::Mode;
use nodeagent_host::helpers::LOGGER;
use nodeagent_host::percent::escape;
use nodeagent_host::untrusted::if_found;
use sha2::Digest;

use super::record::ContainerRecord;
use super::{Error, Options};

/// What containerd is told of a task's streams; to be kept until the task has started.
#[derive(Debug, Default)]
pub struct Streams {
    pub stdin: String,
    pub stdout: String,
    pub stderr: String,
    /// A reader of a pipe that never had a writer reads its end at once: ours is there until the
    /// shim has its own.
    _writers: Vec<File>,
}

/// Writes the logger where shims can start it. Its name has its digest: those that run keep theirs.
pub fn install_logger(data_dir: &Path) -> Result<PathBuf, Error> {
    let digest = hex::encode(sha2::Sha256::digest(LOGGER));
    let directory = data_dir.join("bin");
    let path = directory.join(format!("logger-{}", &digest[..12]));
    fs::create_dir_all(&directory).map_err(Error::io("creating", &directory))?;
    // It is compared at each start of the agent.
    Volatile
        .write(&path, LOGGER, 0o755)
        .map_err(Error::io("writing", &path))?;
    Ok(path)
}

/// Makes the log's directory, the FIFOs where there is a stdin, and starts the logger where no shim
/// does.
pub fn streams(
    options: &Options,
    logger: &Path,
    id: &str,
    record: &ContainerRecord,
) -> Result<Streams, Error> {
    if let Some(directory) = record.log_path.parent() {
        // On a full disk the container starts all the same, and its logger tries again.
        let _ = fs::create_dir_all(directory);
    }
    if !has_fifos(record) {
        let uri = binary_uri(logger, &arguments(options, id, record));
        let stdin = if record.stdin {
            fifo(&directory(options, id), "stdin")?
                .display()
                .to_string()
        } else {
            String::new()
        };
        let stderr = if record.tty {
            String::new()
        } else {
            uri.clone()
        };
        return Ok(Streams {
            stdin,
            stdout: uri,
            stderr,
            _writers: Vec::new(),
        });
    }
    let directory = directory(options, id);
    let [stdin, stdout, stderr] = [
        fifo(&directory, "stdin")?,
        fifo(&directory, "stdout")?,
        fifo(&directory, "stderr")?,
    ];
    let open = |how: fn(&Path) -> io::Result<File>| {
        how(&stdout)
            .and_then(|first| Ok([first, how(&stderr)?]))
            .map_err(Error::io("opening the pipes in", &directory))
    };
    let _writers = open(open_both_ends)?.into();
    start_logger(options, logger, id, record, &open(open_reader)?)
        .map_err(Error::io("starting", logger))?;
    let text = |path: PathBuf| path.display().to_string();
    Ok(Streams {
        stdin: text(stdin),
        stdout: text(stdout),
        stderr: text(stderr),
        _writers,
    })
}

/// Whether the output goes through named pipes to a logger that the agent starts.
pub(super) fn has_fifos(record: &ContainerRecord) -> bool {
    record.stdin && !record.tty
}

/// Opening a pipe for both reading and writing waits for nobody.
pub(super) fn open_both_ends(pipe: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(pipe)
}

pub(super) fn open_reader(pipe: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .custom_flags(nix::libc::O_NONBLOCK)
        .open(pipe)
}

/// Where log collectors look for the logs of all containers:
/// `<pod>_<namespace>_<container>-<id>.log` beside the directory of the pods' logs, a link to the
/// log itself.
pub fn link(options: &Options, id: &str, record: &ContainerRecord) -> io::Result<()> {
    let link = link_path(options, id, record);
    if let Some(directory) = link.parent() {
        fs::create_dir_all(directory)?;
    }
    match std::os::unix::fs::symlink(&record.log_path, &link) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

pub fn unlink(options: &Options, id: &str, record: &ContainerRecord) -> io::Result<()> {
    remove_if_there(&link_path(options, id, record))
}

/// Gives the log's name to an empty file. What the logger has yet to write goes into the old one.
pub(super) fn discard(record: &ContainerRecord) -> io::Result<()> {
    // The logger follows any other file that takes the name, but not one without permissions.
    Volatile.write(&record.log_path, b"", 0)
}

fn remove_if_there(file: &Path) -> io::Result<()> {
    if_found(fs::remove_file(file)).map(drop)
}

fn link_path(options: &Options, id: &str, record: &ContainerRecord) -> PathBuf {
    /// With `.log`, the longest name of a file.
    const MAX_NAME_BYTES: usize = 251;
    let pod = &record.pod;
    let mut name = format!("{}_{}_{}-{id}", pod.name, pod.namespace, record.name);
    name.truncate(MAX_NAME_BYTES);
    options
        .log_dir
        .with_file_name("containers")
        .join(name + ".log")
}

pub fn remove_streams(options: &Options, id: &str) -> Result<(), Error> {
    let directory = directory(options, id);
    if_found(fs::remove_dir_all(&directory))
        .map(drop)
        .map_err(Error::io("removing", directory))
}

pub fn directory(options: &Options, id: &str) -> PathBuf {
    options.state_dir.join("io").join(id)
}

/// A file that is there from the making of a container until its task is told to start. The log
/// does not say whether a container ran: the logger makes it while the task is created.
pub fn unstarted_mark(options: &Options, id: &str) -> PathBuf {
    directory(options, id).join("unstarted")
}

pub fn mark_unstarted(options: &Options, id: &str) -> io::Result<()> {
    fs::create_dir_all(directory(options, id))?;
    keelson_files::overwrite(unstarted_mark(options, id), "")
}

pub fn mark_started(options: &Options, id: &str) -> io::Result<()> {
    remove_if_there(&unstarted_mark(options, id))?;
    // Refused where the container has pipes in it.
    let _ = fs::remove_dir(directory(options, id));
    Ok(())
}

pub fn fifo(directory: &Path, name: &str) -> Result<PathBuf, Error> {
    fs::create_dir_all(directory).map_err(Error::io("creating", directory))?;
    let path = directory.join(name);
    match nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Err(errno) if errno != nix::errno::Errno::EEXIST => {
            Err(Error::io("creating pipe", &path)(errno.into()))
        }
        _ => Ok(path),
    }
}

fn arguments(options: &Options, id: &str, record: &ContainerRecord) -> Vec<(&'static str, String)> {
    vec![
        ("path", record.log_path.display().to_string()),
        ("bytes", options.log_max_bytes.to_string()),
        ("files", options.log_max_files.to_string()),
        (
            "unstarted",
            unstarted_mark(options, id).display().to_string(),
        ),
        // A client that attaches must see a prompt that has no newline yet.
        (
            "partial",
            if record.tty || record.stdin { "1" } else { "0" }.to_string(),
        ),
    ]
}

fn binary_uri(logger: &Path, arguments: &[(&str, String)]) -> String {
    let query: Vec<String> = arguments
        .iter()
        .map(|(key, value)| format!("{key}={}", escape(value)))
        .collect();
    format!(
        "binary://{}?{}",
        escape(&logger.display().to_string()),
        query.join("&")
    )
}

/// `pipes` are the container's stdout and stderr.
pub(super) fn start_logger(
    options: &Options,
    logger: &Path,
    id: &str,
    record: &ContainerRecord,
    pipes: &[File; 2],
) -> io::Result<tokio::process::Child> {
    let numbers = pipes.each_ref().map(File::as_raw_fd);
    let mut command = tokio::process::Command::new(logger);
    for (key, value) in arguments(options, id, record) {
        command.arg(key).arg(value);
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // SAFETY: between fork and exec only system calls that are safe there are made.
    unsafe {
        command.pre_exec(move || {
            // Away from our terminal and our group: what ends us does not end it.
            nix::unistd::setsid()?;
            // First out of the way of the paths that they go to.
            let mut moved = [0; 2];
            for (slot, number) in moved.iter_mut().zip(numbers) {
                *slot = nix::libc::fcntl(number, nix::libc::F_DUPFD, 10);
                if *slot < 0 {
                    return Err(io::Error::last_os_error());
                }
            }
            for (target, source) in [(3, moved[0]), (4, moved[1])] {
                if nix::libc::dup2(source, target) < 0 {
                    return Err(io::Error::last_os_error());
                }
                nix::libc::close(source);
            }
            // Where a shim waits for it to be closed; nobody waits here, but it must not become the
            // log's.
            if nix::libc::dup2(0, 5) < 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(())
        });
    }
    // Nobody has to wait for it: tokio reaps it when it ends, and init does where we are gone by
    // then.
    command.spawn()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_log_goes_on_within_its_limit_whatever_happens_to_its_files() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let shell = |script: &str| {
            let mut command = std::process::Command::new("sh");
            command
                .args(["-ec", script])
                .current_dir(&directory)
                .stdin(Stdio::piped())
                .spawn()
        };
        let binary = install_logger(directory.path())
            .map_err(io::Error::other)?
            .display()
            .to_string();
        let mut logger = shell(&format!(
            "exec '{binary}' path pods/p/c/0.log bytes 200 files 2 3<&0 4</dev/null 5<&4"
        ))?;
        let (mut output, log) = (
            logger.stdin.take().expect("a pipe"),
            directory.path().join("pods/p/c/0.log"),
        );
        for script in [
            "true",
            "rm pods/p/c/0.log",
            "rm -r pods",
            ": >pods/p/c/0.log",
            "mv pods/p/c/0.log moved; touch pods/p/c/0.log",
            "rm pods/p/c/0.log.1; mkdir pods/p/c/0.log.1",
        ] {
            assert!(shell(script)?.wait()?.success(), "{script}");
            for number in 0..6 {
                let line = format!("{number} after {script}\n");
                output.write_all(line.as_bytes())?;
                keelson_wait::blocking(&line, || {
                    fs::read_to_string(&log).is_ok_and(|text| text.ends_with(&line))
                });
                assert!(log.metadata()?.len() <= 200, "{line}");
            }
        }
        assert_eq!(directory.path().join("pods").metadata()?.mode() & 0o007, 0);
        drop(output);
        assert!(logger.wait()?.success());
        Ok(())
    }

    #[test]
    fn the_uri_carries_any_path() {
        let uri = binary_uri(
            Path::new("/opt/a b/logger"),
            &[("path", "/logs/x&y=z".into()), ("bytes", "5".into())],
        );
        assert_eq!(
            uri,
            "binary:///opt/a%20b/logger?path=/logs/x%26y%3Dz&bytes=5"
        );
    }
}
