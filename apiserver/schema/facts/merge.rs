//! Merges a gathered table into the one that is checked in. Nothing leaves a table, because stored
//! objects may have it.

use std::collections::{BTreeMap, BTreeSet};

/// A merged table, and how it differs from the one before.
#[derive(Default)]
pub struct Merged {
    pub table: String,
    /// One line for each difference.
    pub changes: Vec<String>,
    /// The fields that existing structs have gained, each as `STRUCT FIELD`.
    pub new_fields: Vec<String>,
}

/// A line that declares a type, with the lines of its fields.
struct Declaration {
    head: String,
    fields: Vec<String>,
}

/// The number of lines that name the package and the group.
const HEADER_LINES: usize = 2;

/// Returns the declarations by their keyword and name, which is the order of a table.
fn declarations(table: &str) -> BTreeMap<(&str, &str), Declaration> {
    let mut found: Vec<((&str, &str), Declaration)> = Vec::new();
    for line in table.lines().skip(HEADER_LINES) {
        match found.last_mut() {
            Some((_, declaration)) if line.starts_with(' ') => {
                declaration.fields.push(line.to_owned())
            }
            _ => found.push((
                (word(line, 0), word(line, 1)),
                Declaration {
                    head: line.to_owned(),
                    fields: Vec::new(),
                },
            )),
        }
    }
    found.into_iter().collect()
}

fn word(line: &str, index: usize) -> &str {
    line.split_whitespace().nth(index).unwrap_or_default()
}

/// Returns a field's JSON name, or its type if it is embedded.
fn field_name(line: &str) -> &str {
    if word(line, 0) == "-" {
        word(line, 2)
    } else {
        word(line, 0)
    }
}

fn enum_values(head: &str) -> BTreeSet<&str> {
    head.split_once(" [\"")
        .map_or_else(BTreeSet::new, |(_, list)| {
            list.trim_end_matches("\"]").split("\",\"").collect()
        })
}

pub fn merge(old: &str, new: &str) -> Merged {
    let mut merged = Merged::default();
    let mut all = declarations(old);
    for ((keyword, name), mut declaration) in declarations(new) {
        match all.remove(&(keyword, name)) {
            Some(before) => {
                merged.keep_values(name, &before.head, &mut declaration.head);
                merged.keep_fields(name, &before.fields, &mut declaration.fields);
            }
            None if word(&declaration.head, 2) == "kind" && !name.ends_with("List") => {
                merged.changes.push(format!("new kind {name}"));
            }
            None => {}
        }
        all.insert((keyword, name), declaration);
    }
    let mut lines: Vec<&str> = new.lines().take(HEADER_LINES).collect();
    for declaration in all.values() {
        lines.push(&declaration.head);
        lines.extend(declaration.fields.iter().map(String::as_str));
    }
    merged.table = lines.join("\n") + "\n";
    merged
}

impl Merged {
    fn keep_values(&mut self, name: &str, before: &str, head: &mut String) {
        let (old, new) = (enum_values(before), enum_values(head));
        self.changes.extend(
            new.difference(&old)
                .map(|value| format!("new value {value:?} of {name}")),
        );
        if !new.is_empty() {
            let values: Vec<String> = old.union(&new).map(|value| format!("{value:?}")).collect();
            *head = format!("named {name} string [{}]", values.join(","));
        }
    }

    fn keep_fields(&mut self, name: &str, before: &[String], fields: &mut Vec<String>) {
        for field in fields.iter() {
            match before
                .iter()
                .find(|old| field_name(old) == field_name(field))
            {
                Some(old) if old == field => {}
                Some(old) => self.changes.push(format!("changed {name}:{old} ->{field}")),
                None => {
                    self.changes
                        .push(format!("new field {name}.{}", field_name(field)));
                    self.new_fields
                        .push(format!("{name} {}", field_name(field)));
                }
            }
        }
        for old in before {
            if !fields
                .iter()
                .any(|field| field_name(field) == field_name(old))
            {
                self.changes.push(format!(
                    "kept {name}.{}, which upstream has dropped",
                    field_name(old)
                ));
                // Newer clients neither send it nor expect it.
                fields.push(if old.contains(" ?") {
                    old.replace(" required", "")
                } else {
                    old.replace(" required", " ? optional")
                });
            }
        }
    }
}
