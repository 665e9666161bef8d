//! Files of objects, as `kubectl apply -f` reads them.

use std::path::Path;

use keelson_objects::schema::{Limits, parse_yaml};
use serde_json::Value;

/// Whether a file in a directory of YAML files counts. Editors leave hidden files and copies there.
pub fn is_yaml(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    !name.starts_with('.') && [".yaml", ".yml", ".json"].iter().any(|ending| name.ends_with(ending))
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
        assert!(is_yaml(Path::new("SHOP.YAML")) && !is_yaml(Path::new("shop.yaml~")));
    }
}
