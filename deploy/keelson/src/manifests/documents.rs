//! The objects in the files of the manifests directory.

use std::path::{Path, PathBuf};

use keelson_objects::schema::{Limits, parse_yaml};
use serde_json::Value;

use crate::files;
use crate::layout::Layout;

const LARGEST_FILE: u64 = 32 << 20;

pub fn paths(layout: &Layout) -> Vec<PathBuf> {
    files::entries(&layout.manifests()).into_iter().filter(|path| files::is_yaml(path)).collect()
}

/// Each object with the place where it begins, and what could not be read. What others need comes first.
pub fn read(layout: &Layout) -> (Vec<(String, Value)>, Vec<String>) {
    let (mut objects, mut errors) = (Vec::new(), Vec::new());
    if let Err(error) = std::fs::read_dir(layout.manifests())
        && error.kind() != std::io::ErrorKind::NotFound
    {
        errors.push(format!("{}: {error}", layout.manifests().display()));
    }
    for path in paths(layout) {
        if path.metadata().is_ok_and(|file| !file.is_file() || file.len() > LARGEST_FILE) {
            errors.push(format!("{}: expected a regular file of at most {} MiB", path.display(), LARGEST_FILE >> 20));
            continue;
        }
        match files::text(&path).map_err(|error| error.to_string()).and_then(|text| parse(&path, &text)) {
            Ok(found) => objects.extend(found),
            Err(error) => errors.push(error),
        }
    }
    objects.sort_by_key(|(_, object)| object["kind"] != "Namespace" && object["kind"] != "CustomResourceDefinition");
    (objects, errors)
}

/// Documents are split as kubectl splits them: at each line that begins with `---`.
pub fn parse(path: &Path, text: &str) -> Result<Vec<(String, Value)>, String> {
    let mut documents = vec![(1, String::new())];
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        match line.strip_prefix("---").map(str::trim).filter(|rest| rest.is_empty() || rest.starts_with('#')) {
            Some(_) => documents.push((number + 1, String::new())),
            None => documents.last_mut().expect("there is a first").1.extend([line, "\n"]),
        }
    }
    let mut objects = Vec::new();
    for (line, document) in documents {
        let origin = format!("{}:{line}", path.display());
        let found = match parse_at(line, &document).map_err(|error| format!("{origin}: {error}"))? {
            Value::Null => continue,
            list if list["kind"] == "List" => list["items"].as_array().cloned().unwrap_or_default(),
            object => vec![object],
        };
        for object in found {
            if ![&object["apiVersion"], &object["kind"], &object["metadata"]["name"]]
                .iter()
                .all(|it| it.as_str().is_some_and(|it| !it.is_empty()))
            {
                return Err(format!("{origin}: an object needs apiVersion, kind and metadata.name"));
            }
            objects.push((origin.clone(), object));
        }
    }
    Ok(objects)
}

/// An error counts lines from the top of the file, in which the document begins at `line`.
fn parse_at(line: usize, document: &str) -> Result<Value, String> {
    let parse = |text: &str| parse_yaml(text.as_bytes(), &Limits::default());
    let parsed = parse(document).or_else(|_| parse(&("\n".repeat(line - 1) + document)));
    parsed.map(|parsed| parsed.value).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_lists_are_read_with_their_lines() {
        let object = |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
        let text = format!(
            "\u{feff}# mine\r\n---\r\n{}\r\n--- # next\r\n\r\n---\r\nkind: List\r\nitems: [{}]\r\n",
            object("a"),
            object("b")
        );
        let found = parse(Path::new("f"), &text).expect("readable");
        assert_eq!(
            found.iter().map(|(origin, it)| format!("{origin} {}", it["metadata"]["name"])).collect::<Vec<_>>(),
            ["f:3 \"a\"", "f:7 \"b\""]
        );
        for broken in ["---\nkind: ConfigMap", "---\n[", "---\njust text"] {
            assert!(parse(Path::new("f"), broken).is_err_and(|error| error.starts_with("f:2: ")), "{broken}");
        }
        let error = parse(Path::new("f"), &format!("{}\n---\na:\n\tb: c", object("a"))).expect_err("a tab");
        assert!(error.contains("line 4:"), "{error}");
        assert!(files::is_yaml(Path::new("SHOP.YAML")) && !files::is_yaml(Path::new("shop.yaml~")));
    }
}
