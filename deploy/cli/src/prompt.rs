//! Asks the user before data is destroyed. It writes to standard error, because standard output may be redirected.

use std::io::{BufRead, IsTerminal, Read};

use crate::{Error, Result, output};

pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Returns true only for a clear yes.
pub fn confirm(question: &str) -> Result<bool> {
    output::warn(format_args!("{question} [y/N]"));
    let mut reply = String::new();
    std::io::stdin().lock().take(64).read_line(&mut reply).map_err(|error| Error::tried("read the reply", error))?;
    Ok(matches!(reply.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
