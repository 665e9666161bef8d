//! The only way to the terminal. Text from objects, traces, logs, the store and other machines
//! stays text here: its control characters are written as escapes, and a newline in a value does
//! not start a line.

use std::fmt::{Arguments, Display, Write as _};
use std::io::{ErrorKind, Write};

use keelson_formats::terminal::escaped;

use crate::{Error, Result};

/// The value of `--output`.
#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[default]
    Text,
    Json,
}

/// Prints a document whose line breaks are its own, such as YAML. For lines that hold values, use
/// [`lines`].
pub fn show(document: &str) -> Result<()> {
    write(
        &document
            .split('\n')
            .map(escaped)
            .collect::<Vec<_>>()
            .join("\n"),
    )
}

/// Prints each item as exactly one line.
pub fn lines(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Result<()> {
    write(
        &lines
            .into_iter()
            .map(|line| escaped(line.as_ref()).into_owned() + "\n")
            .collect::<String>(),
    )
}

/// Returns the lines of a table with aligned columns.
pub fn table<const N: usize>(
    heading: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    let rows: Vec<[String; N]> = [heading.map(str::to_owned)]
        .into_iter()
        .chain(rows)
        .collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        String::from_iter(
            row.iter()
                .zip(widths)
                .map(|(cell, width)| format!("{cell:width$}  ")),
        )
    };
    rows.iter()
        .map(|row| line(row).trim_end().to_owned())
        .collect()
}

/// Returns a number of bytes as people read it, such as `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

pub fn json(value: &impl serde::Serialize) -> Result<()> {
    let text =
        serde_json::to_string_pretty(value).map_err(|error| Error::tried("write JSON", error))?;
    write(&(escaped_json(&text) + "\n"))
}

/// JSON itself escapes only the controls below U+0020. The others can occur in its strings alone.
fn escaped_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        if character == '\n'
            || escaped(character.encode_utf8(&mut [0; 4])).len() == character.len_utf8()
        {
            text.push(character);
        } else {
            let _ = write!(text, "\\u{:04x}", u32::from(character));
        }
    }
    text
}

/// A reader that has seen enough (`keelson status | head`) is no error.
fn write(text: &str) -> Result<()> {
    let mut output = std::io::stdout().lock();
    match output
        .write_all(text.as_bytes())
        .and_then(|()| output.flush())
    {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Error::tried("write to standard output", error))
        }
        _ => Ok(()),
    }
}

/// Prints the beginning of a line of progress. The work goes on when nobody reads any more, where
/// `print!` would panic.
pub fn tell(text: Arguments<'_>) {
    let _ = write(&escaped(&text.to_string()));
}

/// Prints a line to standard error.
pub fn warn(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{}", escaped(&text.to_string()));
}

/// What [`say`] calls.
pub fn say_formatted(template: &str, text: Arguments<'_>) {
    let _ = write(&(with_lines_of(template, &text.to_string()) + "\n"));
}

/// Keeps the line breaks of a formatted text if they are all the template's. If a value has added
/// one, they cannot be told apart, and only those before and after the text stay.
fn with_lines_of(template: &str, text: &str) -> String {
    if text.matches('\n').count() == template.matches('\n').count() {
        return text.split('\n').map(escaped).collect::<Vec<_>>().join("\n");
    }
    let before = &template[..template.len() - template.trim_start_matches('\n').len()];
    let after = &template[template.trim_end_matches('\n').len()..];
    let inner = text
        .strip_prefix(before)
        .and_then(|text| text.strip_suffix(after))
        .unwrap_or(text);
    format!("{before}{}{after}", escaped(inner))
}

/// Prints a line of progress, like `println!`. Only the template can break lines.
#[macro_export]
macro_rules! say {
    ($template:literal $($values:tt)*) => {
        $crate::output::say_formatted($template, format_args!($template $($values)*))
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_template_breaks_lines() {
        assert_eq!(
            with_lines_of("\n{} left.\nNext:\n", "\na\u{1b}[2J left.\nNext:\n"),
            "\na\\u{1b}[2J left.\nNext:\n"
        );
        assert_eq!(
            with_lines_of("\n{} left.\n", "\na\nforged left.\n"),
            "\na\\nforged left.\n"
        );
        assert_eq!(with_lines_of("{}", "\nforged\r"), "\\nforged\\r");
    }

    #[test]
    fn json_keeps_its_value_without_control_characters() {
        let value = serde_json::json!({ "name": "é\u{1b}\u{7f}\u{9b}\u{202e}\n" });
        let text = escaped_json(&value.to_string());
        assert_eq!(escaped(&text), text);
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&text).expect("JSON"),
            value
        );
    }

    #[test]
    fn an_error_quotes_what_another_process_printed() {
        let error = Error::new("no node a\nb")
            .quoting("first\nkeelson: second")
            .hint("try again");
        assert_eq!(
            error.lines(),
            [
                "keelson: no node a\nb",
                "  | first",
                "  | keelson: second",
                "  what to do: try again"
            ]
        );
        assert_eq!(
            error.to_string(),
            r"no node a\nb: first keelson: second (try again)"
        );
    }
}
