//! The one place where bytes become text: UTF-8, or UTF-16 with a byte-order mark, which Windows
//! PowerShell writes. The mark is dropped.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use encoding_rs::UTF_8;

#[derive(Debug, thiserror::Error)]
#[error("line {line} is not valid {encoding}: save the file as UTF-8")]
pub struct NotText {
    line: usize,
    encoding: &'static str,
}

pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if !is_malformed {
        return Ok(text);
    }
    let line = text
        .chars()
        .take_while(|it| *it != char::REPLACEMENT_CHARACTER)
        .filter(|it| *it == '\n')
        .count()
        + 1;
    Err(NotText {
        line,
        encoding: encoding.name(),
    })
}

/// Replaces malformed bytes with U+FFFD, for formats that skip what they cannot read, as PEM does
/// with comments.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Reads a file that a person may have written, in place of [`std::fs::read_to_string`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    into_string(&std::fs::read(path)?)
}

/// Like [`read`], but fails for a file of more than `max_mib` MiB without reading all of it.
pub fn read_at_most(path: &Path, max_mib: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?
        .take((max_mib << 20) + 1)
        .read_to_end(&mut bytes)? as u64
        > max_mib << 20
    {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the file is larger than {max_mib} MiB"),
        ));
    }
    into_string(&bytes)
}

/// Reads a file with [`decode_lossy`], for a parser that takes bytes.
pub fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    Ok(decode_lossy(&std::fs::read(path)?)
        .into_owned()
        .into_bytes())
}

fn into_string(bytes: &[u8]) -> io::Result<String> {
    decode(bytes)
        .map(Cow::into_owned)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_text() {
        let utf16 =
            |order: fn(u16) -> [u8; 2]| "\u{feff}é\r\n".encode_utf16().flat_map(order).collect();
        for bytes in [
            "é\r\n".into(),
            "\u{feff}é\r\n".into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            let bytes: Vec<u8> = bytes;
            assert_eq!(decode(&bytes).unwrap(), "é\r\n", "{bytes:?}");
        }
        let error = decode(b"tea\ncaf\xe9").unwrap_err();
        assert_eq!(
            error.to_string(),
            "line 2 is not valid UTF-8: save the file as UTF-8"
        );
    }
}
