//! `keelson logs`: the logs of this machine's components.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::supervisor;
use keelson_machine::{host, plan};
use keelson_terminal::{Error, Result, output};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The most that is read of a log at once. No log grows beyond it before it is rotated.
const MAX_READ_BYTES: u64 = 32 << 20;
const POLL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
#[group(id = "logs")]
pub struct Options {
    /// A process as `keelson status` names it, all of a kind such as nodeagent, supervisor, or
    /// audit [default: all but audit]
    pub component: Option<String>,

    /// Keep printing new lines
    #[arg(short, long, conflicts_with = "machines")]
    follow: bool,

    /// Lines to print of each log
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    pub tail: usize,
}

/// A log, and how far it has been read.
struct Log {
    path: PathBuf,
    inode: u64,
    offset: u64,
}

impl Log {
    fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            inode: 0,
            offset: 0,
        }
    }

    /// The whole lines that were added, within the last `most` bytes.
    fn new_lines(&mut self, most: u64) -> std::io::Result<Vec<String>> {
        let mut file = File::open(&self.path)?;
        let found = file.metadata()?;
        if found.ino() != self.inode || found.len() < self.offset {
            (self.inode, self.offset) = (found.ino(), 0);
        }
        self.offset = self.offset.max(found.len().saturating_sub(most));
        file.seek(SeekFrom::Start(self.offset))?;
        let mut bytes = Vec::new();
        file.take(most).read_to_end(&mut bytes)?;
        bytes.truncate(
            bytes
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |last| last + 1),
        );
        self.offset += bytes.len() as u64;
        Ok(String::from_utf8_lossy(&bytes)
            .lines()
            .map(str::to_owned)
            .collect())
    }
}

pub async fn logs(layout: &Layout, options: &Options) -> Result<()> {
    host::need_root()?;
    let processes = plan::processes(&Cluster::demand(layout)?, layout, &host::facts());
    let names: Vec<String> = match options.component.as_deref() {
        Some(name @ (supervisor::NAME | "audit")) => vec![name.to_owned()],
        Some(name) => plan::named(&processes, name)?
            .into_iter()
            .map(|process| process.name.clone())
            .collect(),
        None => [supervisor::NAME.to_owned()]
            .into_iter()
            .chain(processes.into_iter().map(|process| process.name))
            .collect(),
    };
    let mut logs: Vec<Log> = names
        .iter()
        .map(|name| Log::new(&layout.log(name)))
        .collect();
    let mut tail = options.tail;
    loop {
        for (name, log) in names.iter().zip(&mut logs) {
            let lines = match log.new_lines(MAX_READ_BYTES) {
                Err(error) if names.len() == 1 && !options.follow => {
                    return Err(Error::file("read", &log.path, error));
                }
                lines => lines.unwrap_or_default(),
            };
            let prefix = if names.len() > 1 {
                format!("{name} | ")
            } else {
                String::new()
            };
            output::lines(
                lines[lines.len().saturating_sub(tail)..]
                    .iter()
                    .map(|line| format!("{prefix}{line}")),
            )?;
        }
        if !options.follow || is_closed() {
            return Ok(());
        }
        tail = usize::MAX;
        tokio::time::sleep(POLL).await;
    }
}

/// Why a process ended: the last error near the end of its log, or else its last lines.
pub fn last_error(log: &Path) -> String {
    let lines = Log::new(log).new_lines(16 << 10).unwrap_or_default();
    let last = &lines[lines.len().saturating_sub(6)..];
    let is_error = |line: &String| {
        line.contains("ERROR") || line.starts_with("error") || line.contains("panicked")
    };
    last[last.iter().rposition(is_error).unwrap_or(0)..].join("\n")
}

/// Whether the reader of standard output has gone.
fn is_closed() -> bool {
    let output = std::io::stdout();
    let mut polled = [PollFd::new(output.as_fd(), PollFlags::empty())];
    poll(&mut polled, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_new_lines_are_read_also_after_a_rotation() -> std::io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let mut log = Log::new(file.path());
        for (content, expected) in [
            ("one\ntw", &["one"][..]),
            ("one\ntwo\n", &["two"]),
            ("one\ntwo\n", &[]),
            ("new\n", &["new"]),
        ] {
            std::fs::write(file.path(), content)?;
            assert_eq!(log.new_lines(MAX_READ_BYTES)?, expected);
        }
        Ok(())
    }
}
