//! Commands as a person types them, with what they print.

use std::ffi::OsStr;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Result;

/// Only ends a command or a request that would never end.
pub const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub struct Output {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn succeeded(&self) -> bool {
        self.code == 0
    }
}

/// A binary of ours, which was built beside the one that runs.
pub fn program(name: &str) -> Result<PathBuf> {
    let program = std::env::current_exe()?.with_file_name(name);
    if program.exists() {
        Ok(program)
    } else {
        Err(format!("{} is not built: run deploy/test", program.display()).into())
    }
}

/// Runs a binary to its end; any exit code is a response.
pub fn run<Word: AsRef<OsStr>>(
    program: impl AsRef<OsStr>,
    arguments: &[Word],
    input: Option<&str>,
) -> Result<Output> {
    run_within(TIMEOUT, program.as_ref(), arguments, input)
}

fn run_within<Word: AsRef<OsStr>>(
    timeout: Duration,
    program: &OsStr,
    arguments: &[Word],
    input: Option<&str>,
) -> Result<Output> {
    let mut child = Command::new(program)
        .args(arguments)
        // A cluster that this starts lets SIGUSR2 make its actors panic.
        .env("KEELSON_TEST_PANICS", "1")
        .stdin(if input.is_some() {
            Stdio::piped()
        } else {
            Stdio::null()
        })
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cannot run {}: {error}", program.display()))?;
    let (pid, input) = (
        Pid::from_raw(child.id().try_into()?),
        input.map(str::to_owned),
    );
    let (sender, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        if let Some((mut stdin, input)) = child.stdin.take().zip(input) {
            // A binary that does not read to the end says why itself.
            let _ = stdin.write_all(input.as_bytes());
        }
        sender.send(child.wait_with_output())
    });
    let output = ended.recv_timeout(timeout).map_err(|_| {
        let _ = kill(pid, Signal::SIGKILL);
        let arguments: Vec<&OsStr> = arguments.iter().map(AsRef::as_ref).collect();
        format!(
            "{} was killed after {timeout:?}: {arguments:?}",
            program.display()
        )
    })??;
    Ok(Output {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_neither_reads_nor_ends_is_a_failure() {
        let outcome = run_within(
            Duration::ZERO,
            "sleep".as_ref(),
            &["infinity"],
            Some(&"x".repeat(1 << 20)),
        );
        assert!(outcome.is_err_and(|error| error.to_string().contains("sleep was killed")));
    }
}
