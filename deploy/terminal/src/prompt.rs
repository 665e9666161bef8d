//! Asks the user before data is destroyed. It writes to standard error, because standard output may
//! be redirected.

use std::io::{BufRead, IsTerminal, Read};

use crate::{Error, Result, output};

pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Fails unless the command has `--yes`, or a person at a terminal agrees. Without a terminal, as
/// under `ssh HOST COMMAND`, nobody has agreed.
pub fn require_consent(has_yes: bool, question: &str) -> Result<()> {
    if has_yes || is_interactive() && confirm(question)? {
        return Ok(());
    }
    let error = Error::new("nothing was changed").hint("to go on without being asked, add --yes");
    Err(if is_interactive() {
        error
    } else {
        error.listing(vec![format!("there is no terminal to ask: {question}")])
    })
}

/// Returns true only for a clear yes.
fn confirm(question: &str) -> Result<bool> {
    output::warn(format_args!("{question} [y/N]"));
    let mut reply = String::new();
    std::io::stdin()
        .lock()
        .take(64)
        .read_line(&mut reply)
        .map_err(|error| Error::tried("read the reply", error))?;
    Ok(matches!(
        reply.trim().to_ascii_lowercase().as_str(),
        "y" | "yes"
    ))
}
