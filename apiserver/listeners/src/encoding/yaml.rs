//! JSON documents as YAML for people and for the tools they have.
//!
//! Many readers, kubectl among them, still know YAML 1.1, in which a bare `yes` is a boolean,
//! `1_000` a number and `=` a type of its own. So only what no version takes for something else
//! goes without quotes.

use std::fmt::Write;

use serde_json::{Map, Value};

/// Words that stand for a boolean or for nothing in some version of YAML, in whatever case.
const WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

pub fn document(value: &Value) -> String {
    let mut text = String::new();
    match value {
        Value::Object(fields) if !fields.is_empty() => write_fields(fields, 0, &mut text),
        Value::Array(items) if !items.is_empty() => write_items(items, 0, &mut text),
        scalar => write_scalar(scalar, 0, &mut text),
    }
    text
}

/// The fields from where the line stands; further lines are indented.
fn write_fields(fields: &Map<String, Value>, indent: usize, out: &mut String) {
    for (index, (name, value)) in fields.iter().enumerate() {
        if index > 0 {
            pad(indent, out);
        }
        write_text(name, out);
        out.push(':');
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                out.push('\n');
                pad(indent + 2, out);
                write_fields(fields, indent + 2, out);
            }
            Value::Array(items) if !items.is_empty() => {
                out.push('\n');
                pad(indent, out);
                write_items(items, indent, out);
            }
            scalar => {
                out.push(' ');
                write_scalar(scalar, indent + 2, out);
            }
        }
    }
}

fn write_items(items: &[Value], indent: usize, out: &mut String) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            pad(indent, out);
        }
        out.push_str("- ");
        match item {
            Value::Object(fields) if !fields.is_empty() => write_fields(fields, indent + 2, out),
            Value::Array(items) if !items.is_empty() => write_items(items, indent + 2, out),
            scalar => write_scalar(scalar, indent + 2, out),
        }
    }
}

fn pad(indent: usize, out: &mut String) {
    out.extend(std::iter::repeat_n(' ', indent));
}

/// With the line's end. `indent` is that of the lines of a text that has several.
fn write_scalar(value: &Value, indent: usize, out: &mut String) {
    match value {
        Value::String(text) if is_block(text) => {
            out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in text.lines() {
                if !line.is_empty() {
                    pad(indent, out);
                }
                out.push_str(line);
                out.push('\n');
            }
            return;
        }
        Value::String(text) => write_text(text, out),
        // Numbers, booleans, null, and what is empty look the same in both.
        other => drop(write!(out, "{other}")),
    }
    out.push('\n');
}

/// Whether a text of several lines can stand as it is: it has no space that would be lost and
/// nothing that has to be escaped.
fn is_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    body.contains('\n')
        && !body.starts_with([' ', '\n', '\t'])
        && !body.ends_with('\n')
        && !text
            .chars()
            .any(|letter| letter != '\n' && letter != '\t' && has_to_be_escaped(letter))
        && !body.lines().any(|line| line.ends_with([' ', '\t']))
}

fn write_text(text: &str, out: &mut String) {
    if is_plain(text) {
        out.push_str(text);
        return;
    }
    out.push('"');
    for letter in text.chars() {
        match letter {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            letter if has_to_be_escaped(letter) => {
                let _ = write!(out, "\\u{:04x}", u32::from(letter));
            }
            letter => out.push(letter),
        }
    }
    out.push('"');
}

/// Control characters, and what some reader takes for the end of a line or refuses.
fn has_to_be_escaped(letter: char) -> bool {
    letter.is_control()
        || matches!(
            letter,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}

fn is_plain(text: &str) -> bool {
    let begins_well = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/');
    let is_harmless = |letter: char| letter.is_ascii_alphanumeric() || "_./-:@+= ".contains(letter);
    begins_well
        && text.chars().all(is_harmless)
        && !text.ends_with([':', ' '])
        && !text.contains(": ")
        && !WORDS.iter().any(|word| text.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_some_version_takes_for_something_else_is_quoted() {
        let bare = [
            "web",
            "nginx:1.27",
            "/var/log",
            "apps/v1",
            "two words",
            "a=b",
            "e5",
            "NodePort",
        ];
        for text in bare {
            assert_eq!(document(&json!(text)), format!("{text}\n"));
        }
        let quoted = [
            "",
            "yes",
            "No",
            "ON",
            "off",
            "y",
            "true",
            "null",
            "~",
            "=",
            "<<",
            "1",
            "1_000",
            "0x1f",
            "1:30",
            "1e3",
            ".5",
            "-1",
            "+1",
            ".inf",
            "2026-12-18",
            "2026-12-18T10:00:00Z",
            "a: b",
            "a #b",
            "a:",
            "- a",
            "*a",
            "&a",
            "!a",
            "{a}",
            "%a",
            "@a",
            " a",
            "a ",
            "é",
        ];
        for text in quoted {
            assert_eq!(document(&json!(text)), format!("\"{text}\"\n"));
        }
        assert_eq!(
            document(&json!("a\u{7f}\u{85}\"\\")),
            "\"a\\u007f\\u0085\\\"\\\\\"\n"
        );
    }

    #[test]
    fn documents_read_as_kubectl_writes_them() {
        let value = json!({
            "kind": "ConfigMap", "data": {"on": "x", "script": "one\n  two\n\nthree\n", "end": "a\nb", "odd": "a \nb"},
            "empty": {}, "none": [], "count": 3, "flag": true, "nothing": null,
            "items": [{"name": "a", "ports": [{"port": 1}, 2]}, [1, ["b"]], "c"],
        });
        let text = "kind: ConfigMap\ndata:\n  \"on\": x\n  script: |\n    one\n      two\n\n    three\n  end: |-\n    a\n    b\n  odd: \"a \\nb\"\n\
            empty: {}\nnone: []\ncount: 3\nflag: true\nnothing: null\nitems:\n- name: a\n  ports:\n  - port: 1\n  - 2\n- - 1\n  - - b\n- c\n";
        assert_eq!(document(&value), text);
        let read: Value = serde_yaml_ng::from_str(text).expect("YAML");
        assert_eq!(read, value);
    }
}
