//! The objects in the files of the manifests directory.

use std::collections::BTreeMap;
use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_remote::manifests;
use keelson_remote::manifests::parse;
use keelson_terminal::Result;
use serde_json::Value;

const MAX_FILE_BYTES: u64 = 32 << 20;

/// It fails unless it has them all, because the objects of a file that is not listed are deleted.
pub fn paths(layout: &Layout) -> Result<Vec<PathBuf>> {
    let mut by_name = BTreeMap::new();
    // The server's own file takes the place of a shared one with its name.
    for directory in [
        layout.shared_settings().join("manifests"),
        layout.manifests(),
    ] {
        let names = files::all_names(&directory)?.into_iter();
        let names = names.filter(|name| {
            name.to_str()
                .is_some_and(|name| !keelson_files::is_draft(name))
        });
        by_name.extend(names.map(|name| (name.clone(), directory.join(name))));
    }
    Ok(by_name
        .into_values()
        .filter(|path| manifests::is_yaml(path))
        .collect())
}

/// Each object with the file and line where it begins, and what could not be read. What others need
/// comes first.
pub fn read(layout: &Layout) -> (Vec<(String, Value)>, Vec<String>) {
    let (mut objects, mut errors) = (Vec::new(), Vec::new());
    let paths = paths(layout).inspect_err(|error| errors.push(error.to_string()));
    for path in paths.unwrap_or_default() {
        if path
            .metadata()
            .is_ok_and(|file| !file.is_file() || file.len() > MAX_FILE_BYTES)
        {
            errors.push(format!(
                "{}: expected a regular file of at most {} MiB",
                path.display(),
                MAX_FILE_BYTES >> 20
            ));
            continue;
        }
        match files::text(&path)
            .map_err(|error| error.to_string())
            .and_then(|text| parse(&path, &text))
        {
            Ok(found) => objects.extend(found),
            Err(error) => errors.push(error),
        }
    }
    objects.sort_by_key(|(_, object)| {
        object["kind"] != "Namespace" && object["kind"] != "CustomResourceDefinition"
    });
    (objects, errors)
}
