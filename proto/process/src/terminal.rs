//! Text from API objects and requests on its way to a terminal or a log, where it must not act as
//! control characters.

use std::borrow::Cow;
use std::io::{self, Write};

#[doc(inline)]
pub use keelson_formats::terminal::escaped;
pub use keelson_formats::terminal::quoted;

/// Keeps each log event on one line. The formatter hands over a whole event, with its newline, in
/// one write.
pub(crate) struct LogLines<Output>(pub Output);

impl<Output: Write> Write for LogLines<Output> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        match escaped(text.strip_suffix('\n').unwrap_or(&text)) {
            Cow::Borrowed(_) => self.0.write_all(text.as_bytes())?,
            Cow::Owned(line) => self.0.write_all((line + "\n").as_bytes())?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_cannot_forge_a_log_line() {
        let mut log = LogLines(Vec::new());
        log.write_all(b"INFO name=x\nERROR forged\x1b[0m\n")
            .expect("memory");
        log.write_all(b"INFO next\n").expect("memory");
        assert_eq!(
            String::from_utf8_lossy(&log.0),
            "INFO name=x\\nERROR forged\\u{1b}[0m\nINFO next\n"
        );
    }
}
