//! Text as editors save it. A byte-order mark is no part of it, and UTF-16, which Windows PowerShell writes, is known by that mark.

use std::borrow::Cow;
use std::io;
use std::path::Path;

/// What is no text.
#[derive(Debug, thiserror::Error)]
#[error("{0}: save the file as UTF-8")]
pub struct NotText(String);

/// The text of UTF-8, or of UTF-16 that has a byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => {
            return str::from_utf8(rest).map(Cow::Borrowed).map_err(|error| NotText(error.to_string()));
        }
    };
    let (pairs, []) = bytes[2..].as_chunks() else { return Err(NotText("incomplete UTF-16 character".to_owned())) };
    let text: Result<_, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.map_err(|error| NotText(error.to_string()))
}

/// Reads a file that a person may have written, in place of [`std::fs::read_to_string`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    decode(&bytes).map(Cow::into_owned).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The same in place of [`std::fs::read`], for formats that pass over what they cannot read, as PEM does with comments.
pub fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path)?;
    Ok(decode(&bytes).map_or_else(|_| bytes.clone(), |text| text.into_owned().into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_text() {
        let utf16 = |order: fn(u16) -> [u8; 2]| "\u{feff}é\r\n".encode_utf16().flat_map(order).collect();
        for bytes in ["é\r\n".into(), "\u{feff}é\r\n".into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            let bytes: Vec<u8> = bytes;
            assert_eq!(decode(&bytes).unwrap(), "é\r\n", "{bytes:?}");
        }
        assert!(decode(b"caf\xe9").unwrap_err().to_string().ends_with("save the file as UTF-8"));
    }
}
