//! The simple JSON paths of custom kinds' printer columns: `.spec.replicas`,
//! `.status.conditions[?(@.type=="Ready")].status`.

use serde_json::Value;

/// The first value that the path leads to.
pub fn first<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    find(object, path).into_iter().next()
}

/// Returns the names with which the path begins, up to its first subscript or wildcard. All that it
/// reads lies below them.
pub fn leading_names(path: &str) -> Vec<String> {
    let (mut rest, mut names) = (without_braces(path), Vec::new());
    while !rest.is_empty() && !rest.starts_with('[') {
        let (name, after) = split_name(rest.strip_prefix('.').unwrap_or(rest));
        match name.as_str() {
            "" => {}
            "*" => break,
            _ => names.push(name),
        }
        rest = after;
    }
    names
}

fn without_braces(path: &str) -> &str {
    path.trim().trim_start_matches('{').trim_end_matches('}')
}

/// All of them. A path that cannot be followed leads nowhere.
fn find<'a>(object: &'a Value, path: &str) -> Vec<&'a Value> {
    let mut rest = without_braces(path);
    let mut found = vec![object];
    while !rest.is_empty() && !found.is_empty() {
        if let Some(after) = rest.strip_prefix('[') {
            let Some((inside, after)) = split_bracket(after) else {
                return Vec::new();
            };
            found = found
                .into_iter()
                .flat_map(|value| subscript(value, inside))
                .collect();
            rest = after;
            continue;
        }
        rest = rest.strip_prefix('.').unwrap_or(rest);
        let (name, after) = split_name(rest);
        rest = after;
        found = match name.as_str() {
            // `.list.[0]` is `.list[0]`.
            "" => found,
            "*" => found.into_iter().flat_map(members).collect(),
            name => found
                .into_iter()
                .filter_map(|value| value.get(name))
                .collect(),
        };
    }
    found
}

fn members(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().collect(),
        Value::Object(members) => members.values().collect(),
        _ => Vec::new(),
    }
}

/// A field's name up to the next unescaped `.` or `[`; `\.` stands for a dot in the name.
fn split_name(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut characters = text.char_indices();
    while let Some((index, character)) = characters.next() {
        match character {
            '\\' => {
                if let Some((_, escaped)) = characters.next() {
                    name.push(escaped);
                }
            }
            '.' | '[' => return (name, &text[index..]),
            other => name.push(other),
        }
    }
    (name, "")
}

/// The inside of a bracket and what follows it; quotes may hold a closing bracket.
fn split_bracket(text: &str) -> Option<(&str, &str)> {
    let mut quote = None;
    for (index, character) in text.char_indices() {
        match (quote, character) {
            (None, ']') => return Some((&text[..index], &text[index + 1..])),
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), close) if open == close => quote = None,
            _ => {}
        }
    }
    None
}

fn subscript<'a>(value: &'a Value, inside: &str) -> Vec<&'a Value> {
    if let Some(filter) = inside
        .strip_prefix("?(")
        .and_then(|rest| rest.strip_suffix(')'))
    {
        return members(value)
            .into_iter()
            .filter(|item| holds(item, filter))
            .collect();
    }
    if inside == "*" {
        return members(value);
    }
    if inside.starts_with(['\'', '"']) {
        return inside
            .split(',')
            .filter_map(|name| value.get(name.trim().trim_matches(['"', '\''])))
            .collect();
    }
    let Some(items) = value.as_array() else {
        return Vec::new();
    };
    let position = |text: &str, without: usize| match text.trim().parse::<isize>() {
        Ok(index) if index < 0 => items.len().saturating_add_signed(index),
        Ok(index) => index.unsigned_abs(),
        Err(_) => without,
    };
    if let Some((from, to)) = inside.split_once(':') {
        let (from, to) = (
            position(from, 0),
            position(to, items.len()).min(items.len()),
        );
        return items.get(from..to).unwrap_or_default().iter().collect();
    }
    inside
        .split(',')
        .filter_map(|index| items.get(position(index, usize::MAX)))
        .collect()
}

/// `@.type=="Ready"`, or just `@.type`.
fn holds(item: &Value, filter: &str) -> bool {
    let comparison = ["==", "!="]
        .iter()
        .find_map(|sign| Some((filter.split_once(sign)?, *sign == "==")));
    let field = |text: &str| text.trim().strip_prefix('@').map(|path| first(item, path));
    let Some(((left, right), wants_equal)) = comparison else {
        return field(filter).flatten().is_some();
    };
    let Some(Some(found)) = field(left) else {
        return false;
    };
    let right = right.trim();
    let is_equal = match right.strip_prefix(['"', '\'']) {
        Some(text) => found.as_str() == text.get(..text.len().saturating_sub(1)),
        None => serde_json::from_str(right).is_ok_and(|wanted: Value| wanted == *found),
    };
    is_equal == wants_equal
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{first, leading_names};

    #[test]
    fn paths_of_printer_columns_are_followed() {
        let object = json!({
            "spec": {"a.b": 1, "list": [1, 2, 3], "ports": [{"n": 1}, {"name": "web", "n": 2}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "X", "status": "False"}]},
        });
        for (path, expected) in [
            (".spec.list[1]", json!(2)),
            (".spec.list[-1]", json!(3)),
            (".spec.list[1:]", json!(2)),
            (".spec.a\\.b", json!(1)),
            (".spec['a.b']", json!(1)),
            (".spec.ports[*].name", json!("web")),
            (".spec.ports[?(@.n == 2)].name", json!("web")),
            (".spec.ports[?(@.name)].n", json!(2)),
            (
                "{.status.conditions[?(@.type==\"X\")].status}",
                json!("False"),
            ),
            (".status.conditions[?(@.type != 'X')].status", json!("True")),
        ] {
            assert_eq!(first(&object, path), Some(&expected), "{path}");
            let mut projection = crate::tables::Projection::metadata();
            projection.add(&leading_names(path));
            let part = projection.parse(object.to_string().as_bytes()).unwrap();
            assert_eq!(first(&part, path), Some(&expected), "{path} in {part}");
            assert_ne!(part, object, "{path} needs only a part");
        }
        for path in [
            ".spec.missing.deep",
            ".spec.list[9]",
            ".spec.list[5:2]",
            ".spec.list[",
            ".status[?(@.type=='",
            "...",
        ] {
            assert_eq!(
                first(&object, path).filter(|found| *found != &object),
                None,
                "{path}"
            );
        }
    }
}
