//! The [`Owner`] of a copy, in an extended attribute of its directory. So a copy can be named when
//! the API no longer knows it.

use std::path::Path;

use keelson_volumes::retired::Owner;

pub(crate) const ATTRIBUTE: &str = "trusted.keelson.owner";

pub(crate) fn read(directory: &Path) -> Option<Owner> {
    serde_json::from_slice(&xattr::get(directory, ATTRIBUTE).ok()??).ok()
}

/// Notes the owner if that has changed. Errors are ignored, since a disk that is full or has no
/// attributes must still serve its data.
pub(crate) fn write(directory: &Path, owner: &Owner) {
    if read(directory).as_ref() != Some(owner) {
        let json = serde_json::json!(owner).to_string();
        let _ = xattr::set(directory, ATTRIBUTE, json.as_bytes())
            .and_then(|()| keelson_files::sync(directory));
    }
}
