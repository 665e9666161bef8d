//! The files that flags name, read as people save them: with a byte-order mark, CRLF, comments and
//! empty lines.

use std::fmt::Display;
use std::path::Path;

use keelson_formats::json::{Limits, drop_nulls};
use keelson_formats::yaml;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The largest file that is read: a hundred thousand lines of tokens fit.
const MAX_MIB: u16 = 16;

/// A flag or a file that the server cannot start with.
#[derive(Debug, thiserror::Error)]
#[error("{subject}: {problem}")]
pub struct Error {
    subject: String,
    problem: String,
}

impl Error {
    pub fn in_file(path: &Path, problem: impl Display) -> Error {
        Error {
            subject: format!("cannot use {}", path.display()),
            problem: problem.to_string(),
        }
    }

    /// `flag` is written with its dashes.
    pub fn in_flag(flag: &str, problem: impl Display) -> Error {
        Error {
            subject: format!("invalid {flag}"),
            problem: problem.to_string(),
        }
    }
}

pub fn read_text(path: &Path) -> Result<String, Error> {
    keelson_formats::text::read_at_most(path, MAX_MIB.into())
        .map_err(|error| Error::in_file(path, error))
}

/// A YAML or JSON file. A key that is given twice is an error, and a key without a value counts as
/// absent.
pub fn read_yaml<T: DeserializeOwned>(path: &Path) -> Result<T, Error> {
    from_yaml(&read_text(path)?).map_err(|problem| Error::in_file(path, problem))
}

pub fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let limits = Limits {
        bytes: usize::from(MAX_MIB) << 20,
        ..Limits::default()
    };
    let mut value: Value =
        yaml::from_slice_strict(text.as_bytes(), &limits).map_err(|error| error.to_string())?;
    if value.is_null() {
        return Err("the file is empty".to_owned());
    }
    drop_nulls(&mut value);
    serde_json::from_value(value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Value, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), bytes).expect("written");
        read_yaml(file.path()).map_err(|error| error.problem)
    }

    #[test]
    fn encodings_and_empty_keys_make_no_difference() {
        let text = "\u{feff}# why\r\n\r\na: é\r\nb:\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(read(bytes), Ok(json!({"a": "é"})));
        }
        assert!(
            read(b"a: 1\na: 2\n")
                .is_err_and(|error| error.ends_with(r#"line 2: key "a" already set in map"#))
        );
        assert!(read(b"a: \xe9").is_err_and(|error| error.ends_with("save the file as UTF-8")));
    }
}
