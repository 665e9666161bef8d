//! `fieldPath`: where the error of a rule is said to be, below the rule's own node.

use apiserver_schema::structural::{Additional, Schema};

/// The path as errors write it: `.limits['a.b']` is `limits[a.b]`. None: there is no such field.
pub fn normalize(schema: &Schema, path: &str) -> Option<String> {
    let (mut node, mut rest) = (Some(schema), path);
    let mut normal = String::new();
    while !rest.is_empty() {
        let name;
        (name, rest) = step(rest)?;
        let schema = node?;
        if schema.properties().next().is_some() {
            node = Some(schema.property(&name)?);
            if !normal.is_empty() {
                normal.push('.');
            }
            normal.push_str(&name);
        } else {
            node = match &schema.additional {
                Additional::Like(values) => Some(values),
                Additional::Allowed(_) => None,
                Additional::Unsaid => return None,
            };
            normal.push_str(&format!("[{name}]"));
        }
    }
    (!normal.is_empty()).then_some(normal)
}

/// The next name, and what follows it.
fn step(path: &str) -> Option<(String, &str)> {
    if let Some(rest) = path.strip_prefix('.') {
        let (name, rest) = rest.split_at(rest.find(['.', '[', ']']).unwrap_or(rest.len()));
        return (!name.is_empty()).then(|| (name.to_owned(), rest));
    }
    let quoted = path.strip_prefix("['")?;
    let mut name = String::new();
    let mut characters = quoted.char_indices();
    while let Some((index, character)) = characters.next() {
        match character {
            '\'' => return Some((name, quoted[index + 1..].strip_prefix(']')?)),
            '\\' => name.push(match characters.next()?.1 {
                'a' => '\x07',
                'b' => '\x08',
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\x0b',
                same @ ('\'' | '\\') => same,
                _ => return None,
            }),
            other => name.push(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_name_fields_that_there_are() {
        let schema = json!({"type": "object", "properties": {
            "spec": {"type": "object", "properties": {"a.b": {"type": "string"}, "it's": {"type": "string"}}},
            "limits": {"type": "object", "additionalProperties": {"type": "object", "properties": {"cpu": {"type": "string"}}}},
        }});
        let schema = Schema::read(Some(&schema));
        let table = [
            (".spec", Some("spec")),
            (".spec['a.b']", Some("spec.a.b")),
            (r"['spec']['it\'s']", Some("spec.it's")),
            (".limits.x.cpu", Some("limits[x].cpu")),
            (".limits['a/b']", Some("limits[a/b]")),
            (".spec.none", None),
            (".spec.", None),
            ("spec", None),
            (".spec['a", None),
            (".spec[0]", None),
            ("", None),
        ];
        for (path, expected) in table {
            assert_eq!(normalize(&schema, path).as_deref(), expected, "{path}");
        }
    }
}
