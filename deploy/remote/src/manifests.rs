//! Files of objects, as `kubectl apply -f` reads them.

use std::path::Path;

use keelson_formats::json::{Limits, parse_json};
use keelson_formats::yaml::parse_yaml;
use serde::de::IgnoredAny;
use serde_json::Value;

/// Whether a file in a directory of YAML files counts. Editors leave hidden files and copies there.
pub fn is_yaml(path: &Path) -> bool {
    let name = path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_ascii_lowercase();
    !name.starts_with('.')
        && [".yaml", ".yml", ".json"]
            .iter()
            .any(|ending| name.ends_with(ending))
}

/// Returns each object with the file and the line where its document begins.
pub fn parse(path: &Path, text: &str) -> Result<Vec<(String, Value)>, String> {
    let documents = json_documents(text).unwrap_or_else(|| yaml_documents(text));
    let mut objects = Vec::new();
    for (line, document) in documents {
        let origin = format!("{}:{line}", path.display());
        let found = parse_at(line, &document)
            .and_then(items)
            .map_err(|error| format!("{origin}: {error}"))?;
        for object in found {
            if ![
                &object["apiVersion"],
                &object["kind"],
                &object["metadata"]["name"],
            ]
            .iter()
            .all(|it| it.as_str().is_some_and(|it| !it.is_empty()))
            {
                return Err(format!(
                    "{origin}: an object needs apiVersion, kind and metadata.name"
                ));
            }
            objects.push((origin.clone(), object));
        }
    }
    Ok(objects)
}

/// Splits JSON objects that follow each other, as kubectl prints several. Returns None for any
/// other text.
fn json_documents(text: &str) -> Option<Vec<(usize, String)>> {
    let (mut documents, mut line, mut rest) = (Vec::new(), 1, text);
    while !rest.trim_start().is_empty() {
        let mut stream = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let end = match stream.next()? {
            Ok(_) => stream.byte_offset(),
            // After two objects the text cannot be YAML, and the error should name the broken one.
            Err(_) if documents.len() > 1 && rest.trim_start().starts_with('{') => rest.len(),
            Err(_) => return None,
        };
        let document = rest[..end].trim_start();
        line += rest[..end].matches('\n').count();
        documents.push((line - document.matches('\n').count(), document.to_owned()));
        rest = &rest[end..];
    }
    Some(documents)
}

fn yaml_documents(text: &str) -> Vec<(usize, String)> {
    let mut documents = vec![(1, String::new())];
    for (number, line) in (1..).zip(text.lines()) {
        match is_separator(line) {
            true => documents.push((number + 1, String::new())),
            false => documents
                .last_mut()
                .expect("there is a first")
                .1
                .extend([line, "\n"]),
        }
    }
    documents
}

pub fn is_separator(line: &str) -> bool {
    line.strip_prefix("---")
        .map(str::trim)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
}

/// Returns the items of a list, or else the document itself. The items of a list such as `PodList`
/// may leave out their kind.
fn items(mut document: Value) -> Result<Vec<Value>, String> {
    // A custom kind's name can end with List too, but its objects have names.
    let is_list = |kind: &&str| {
        kind.is_empty()
            || (document["metadata"]["name"].is_null() && document.get("items").is_some())
    };
    let Some(kind) = document["kind"]
        .as_str()
        .and_then(|it| it.strip_suffix("List"))
        .filter(is_list)
        .map(Value::from)
    else {
        return Ok(if document.is_null() {
            Vec::new()
        } else {
            vec![document]
        });
    };
    let mut items = match document["items"].take() {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        _ => return Err("the items of a List must be an array".to_owned()),
    };
    for item in items
        .iter_mut()
        .filter(|it| it.is_object() && it["kind"].is_null() && it["apiVersion"].is_null())
    {
        (item["apiVersion"], item["kind"]) = (document["apiVersion"].clone(), kind.clone());
    }
    Ok(items)
}

/// An error counts lines from the top of the file, in which the document begins at `line`.
fn parse_at(line: usize, document: &str) -> Result<Value, String> {
    let parse = |text: &str| parse_yaml(text.as_bytes(), &Limits::default());
    // YAML 1.1 does not have all of JSON's escapes.
    let parsed = parse_json(document.as_bytes(), &Limits::default()).or_else(|_| parse(document));
    let parsed = parsed.or_else(|_| parse(&("\n".repeat(line - 1) + document)));
    parsed
        .map(|parsed| parsed.value)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_objects_may_follow_each_other_and_a_list_gives_its_items_their_kind() {
        let one = r#"{"apiVersion": "v1", "kind": "AllowList", "metadata": {"name": "\ud83d\ude00"}, "items": []}"#;
        let list =
            r#"{"apiVersion": "v1", "kind": "PodList", "items": [{"metadata": {"name": "a"}}]}"#;
        let found = parse(Path::new("f"), &format!("{one}{one}\n\n{list}\n")).expect("readable");
        let found = Vec::from_iter(
            found
                .iter()
                .map(|(origin, it)| format!("{origin} {}", it["kind"])),
        );
        assert_eq!(
            found,
            ["f:1 \"AllowList\"", "f:1 \"AllowList\"", "f:3 \"Pod\""]
        );
        for broken in [
            "{",
            "[]",
            r#"{"kind": "List", "items": 3}"#,
            r#"{"kind": "PodList", "items": [3]}"#,
        ] {
            let error =
                parse(Path::new("f"), &format!("{one}\n{one}\n{broken}")).expect_err(broken);
            assert!(error.starts_with("f:3: "), "{error}");
        }
    }

    #[test]
    fn documents_and_lists_are_read_with_their_lines() {
        let object =
            |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
        let text = format!(
            "# mine\r\n---\r\n{}\r\n--- # next\r\n\r\n---\r\nkind: List\r\nitems: [{}]\r\n",
            object("a"),
            object("b")
        );
        let found = parse(Path::new("f"), &text).expect("readable");
        assert_eq!(
            found
                .iter()
                .map(|(origin, it)| format!("{origin} {}", it["metadata"]["name"]))
                .collect::<Vec<_>>(),
            ["f:3 \"a\"", "f:7 \"b\""]
        );
        for broken in ["---\nkind: ConfigMap", "---\n[", "---\njust text"] {
            assert!(
                parse(Path::new("f"), broken).is_err_and(|error| error.starts_with("f:2: ")),
                "{broken}"
            );
        }
        let error =
            parse(Path::new("f"), &format!("{}\n---\na:\n\tb: c", object("a"))).expect_err("a tab");
        assert!(error.contains("line 4:"), "{error}");
        assert!(is_yaml(Path::new("SHOP.YAML")) && !is_yaml(Path::new("shop.yaml~")));
    }
}
