//! A member's small JSON files. Their checksums keep a flipped digit from passing for another ID.

use std::io::ErrorKind;
use std::path::Path;

use keelson_files::Durable;
use serde::Serialize;
use serde_json::Value;

use super::{Error, Result};

/// None if there is no such file.
pub fn read(path: &Path) -> Result<Option<Value>> {
    let damaged = |what| Error::Damaged {
        path: path.to_owned(),
        what,
    };
    match keelson_files::read_editable(path) {
        Ok(text) => serde_json::from_slice(&text)
            .map(Some)
            .map_err(|_| damaged("it is not JSON")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            Err(damaged("its checksum does not match"))
        }
        Err(source) => Err(Error::File {
            what: "read",
            path: path.to_owned(),
            source,
        }),
    }
}

pub fn write(path: &Path, content: &impl Serialize) -> Result<()> {
    let write = || {
        path.parent().map_or(Ok(()), |directory| {
            Durable.create_directory(directory, 0o700)
        })?;
        Durable.write(path, &serde_json::to_vec_pretty(content)?, 0o600)
    };
    write().map_err(|source| Error::File {
        what: "write",
        path: path.to_owned(),
        source,
    })
}
