//! Errors for a person at a terminal: what went wrong, and what to do next.

use std::fmt::{Display, Formatter};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use keelson_formats::terminal::escaped;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug)]
pub struct Error {
    what: String,
    /// Details, such as what another process printed.
    quoted: Vec<String>,
    hint: Option<String>,
}

impl Error {
    pub fn new(what: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            quoted: Vec::new(),
            hint: None,
        }
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Removes the advice, for an error that becomes a part of another message.
    pub fn without_hint(self) -> Self {
        Self { hint: None, ..self }
    }

    /// Adds the output of another process, which may have several lines.
    pub fn quoting(mut self, output: &str) -> Self {
        self.quoted.extend(
            output
                .lines()
                .filter(|line| !line.trim().is_empty())
                .map(str::to_owned),
        );
        self
    }

    /// Adds a line for each item.
    pub fn listing(mut self, items: Vec<String>) -> Self {
        self.quoted.extend(items);
        self
    }

    /// As the error is shown when it ends a command. They are not escaped yet.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("keelson: {}", self.what)];
        lines.extend(self.quoted.iter().map(|line| format!("  | {line}")));
        lines.extend(self.hint.iter().map(|hint| format!("  what to do: {hint}")));
        lines
    }

    /// `cannot <verb> <path>: <why>`.
    pub fn file(verb: &str, path: &Path, error: std::io::Error) -> Self {
        let because =
            |why: &dyn Display| Self::new(format!("cannot {verb} {}: {why}", path.display()));
        let this = because(&error);
        match error.kind() {
            ErrorKind::StorageFull if crate::platform::lacks_inodes(path) => {
                because(&"its file system has no free inodes")
                    .hint("delete files on that disk and type the command again")
            }
            ErrorKind::PermissionDenied => {
                this.hint("run the command as root, for example with sudo")
            }
            ErrorKind::StorageFull => {
                this.hint("make room on that disk and type the command again")
            }
            _ => this,
        }
    }

    /// Anything else that was tried.
    pub fn tried(what: impl Display, error: impl Display) -> Self {
        Self::new(format!("cannot {what}: {error}"))
    }
}

/// Work that may fail, or never end.
pub async fn in_time<Done>(
    what: &str,
    limit: Duration,
    work: impl Future<Output = Result<Done, impl Display>>,
) -> Result<Done> {
    match tokio::time::timeout(limit, work).await {
        Ok(outcome) => outcome.map_err(|error| Error::tried(what, error)),
        Err(_) => Err(Error::tried(
            what,
            format!("no response in {} s", limit.as_secs()),
        )),
    }
}

/// Makes attempts until one succeeds. After `limit` it returns the error of the last.
pub async fn retry<T, E>(
    limit: Duration,
    pause: Duration,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> Result<T, E> {
    let started = std::time::Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() <= limit => tokio::time::sleep(pause).await,
            outcome => return outcome,
        }
    }
}

/// On one line and without control characters, so that it can be part of any other text.
impl Display for Error {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&escaped(&self.what))?;
        if !self.quoted.is_empty() {
            write!(formatter, ": {}", escaped(&self.quoted.join(" ")))?;
        }
        if let Some(hint) = &self.hint {
            write!(formatter, " ({})", escaped(hint))?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}
