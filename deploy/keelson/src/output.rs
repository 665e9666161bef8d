//! What a command tells whoever asked.

use std::io::{ErrorKind, Write};

use crate::error::{Error, Result};

/// Writes to standard output. A reader that has seen enough (`keelson status | head`) is no error.
pub fn show(text: &str) -> Result<()> {
    let mut output = std::io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Error::tried("write the answer", error)),
        _ => Ok(()),
    }
}

/// Says how work goes. The work goes on when nobody listens any more, which `print!` would end halfway by a panic.
pub fn tell(text: std::fmt::Arguments<'_>) {
    let _ = show(&text.to_string());
}

/// [`tell`]s a line.
macro_rules! say {
    ($($text:tt)+) => {
        $crate::output::tell(format_args!("{}\n", format_args!($($text)+)))
    };
}
pub(crate) use say;
