//! Runs the commands of firewalls.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use keelson_terminal::{Error, Result};

use crate::host::path::find;

/// What a command prints. The first word is its binary.
pub fn run(words: &[impl AsRef<str>]) -> Result<String> {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let failed =
        |error: &dyn std::fmt::Display| Error::tried(format!("run {}", words.join(" ")), error);
    let output = command(words[0])
        .args(&words[1..])
        .output()
        .map_err(|error| failed(&error))?;
    printed(&output).map_err(|said| failed(&said))
}

/// Applies a script in one transaction.
pub fn nft(script: &str) -> Result<()> {
    let failed = |error: &dyn std::fmt::Display| {
        Error::tried("program nftables", error).hint("install the package nftables")
    };
    let mut command = command("nft");
    command
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(&error))?;
    child
        .stdin
        .take()
        .expect("it was piped")
        .write_all(script.as_bytes())
        .map_err(|error| failed(&error))?;
    let output = child.wait_with_output().map_err(|error| failed(&error))?;
    printed(&output).map(drop).map_err(|said| failed(&said))
}

fn command(binary: &str) -> Command {
    let mut command = Command::new(find(binary).unwrap_or_else(|| binary.into()));
    command.env("LC_ALL", "C");
    command
}

fn printed(output: &Output) -> Result<String, String> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}
