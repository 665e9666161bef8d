//! The fields in which two revisions of an object differ.

use serde::Serialize;
use serde_json::Value;

/// What changes with any write, or repeats the object.
const BOOKKEEPING: [&str; 10] = [
    "apiVersion",
    "kind",
    "metadata.name",
    "metadata.namespace",
    "metadata.creationTimestamp",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.annotations[keelson.dev/traceparent]",
    "metadata.annotations[kubectl.kubernetes.io/last-applied-configuration]",
];
/// A list is compared item by item if one of these tells its items apart.
const ITEM_KEYS: [&str; 4] = ["name", "type", "mountPath", "key"];

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Field {
    /// Such as `spec.containers[web].image`.
    pub path: String,
    /// None: it was absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
    /// Both values are placeholders.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
}

impl Field {
    /// Hides the values unless they are plain metadata. Tools copy whole objects into annotations.
    pub fn hide(&mut self) {
        let is_metadata = self.path.starts_with("metadata.") && !self.path.starts_with("metadata.annotations");
        if !is_metadata && self.path != "type" {
            self.hidden = true;
            self.old.iter_mut().chain(&mut self.new).for_each(|value| *value = "(hidden)".into());
        }
    }
}

pub(super) fn fields(old: Option<&Value>, new: Option<&Value>) -> Vec<Field> {
    let mut fields = Vec::new();
    compare(String::new(), old, new, &mut fields);
    fields
}

fn compare(path: String, old: Option<&Value>, new: Option<&Value>, fields: &mut Vec<Field>) {
    let (old, new) = (old.filter(|value| !value.is_null()), new.filter(|value| !value.is_null()));
    if old == new || BOOKKEEPING.contains(&path.as_str()) {
        return;
    }
    // `emptyDir: {}` says something by being there.
    let is_empty_map = old.xor(new).and_then(Value::as_object).is_some_and(|map| map.is_empty());
    let Some((old_parts, new_parts)) = parts(old, new).filter(|_| !is_empty_map) else {
        return fields.push(Field { path, old: old.cloned(), new: new.cloned(), hidden: false });
    };
    let mut unmatched: std::collections::HashMap<&str, &Value> =
        old_parts.iter().map(|(step, it)| (&**step, *it)).collect();
    let joined = |step: &str| format!("{path}{}", if path.is_empty() { step.trim_start_matches('.') } else { step });
    let before = fields.len();
    for (step, new) in &new_parts {
        compare(joined(step), unmatched.remove(step.as_str()), Some(new), fields);
    }
    for (step, old) in old_parts.iter().filter(|(step, _)| unmatched.contains_key(step.as_str())) {
        compare(joined(step), Some(old), None, fields);
    }
    if fields.len() == before && old.zip(new).is_some_and(|(old, _)| old.is_array()) {
        let order = |parts: &Parts<'_>| Some(parts.iter().map(|(step, _)| step.trim_matches(['[', ']'])).collect());
        fields.push(Field {
            path: format!("{path} (order)"),
            old: order(&old_parts),
            new: order(&new_parts),
            hidden: false,
        });
    }
}

/// Each with the step that leads to it.
type Parts<'a> = Vec<(String, &'a Value)>;

/// None: the values are compared whole.
fn parts<'a>(old: Option<&'a Value>, new: Option<&'a Value>) -> Option<(Parts<'a>, Parts<'a>)> {
    let both = || old.into_iter().chain(new);
    if both().all(Value::is_object) {
        let is_plain =
            |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
        let step = |name: &str| if is_plain(name) { format!(".{name}") } else { format!("[{name}]") };
        let members = |value: Option<&'a Value>| {
            value.and_then(Value::as_object).into_iter().flatten().map(|(name, it)| (step(name), it)).collect()
        };
        return Some((members(old), members(new)));
    }
    let items = |value: Option<&'a Value>| value.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let mut all = items(old).iter().chain(items(new)).peekable();
    if !both().all(Value::is_array) || all.peek().is_none() || !all.all(Value::is_object) {
        return None;
    }
    let tells_apart = |key: &str, items: &[Value]| {
        let mut seen = std::collections::HashSet::new();
        items.iter().all(|item| item[key].as_str().is_some_and(|name| seen.insert(name)))
    };
    let key = ITEM_KEYS.into_iter().find(|key| tells_apart(key, items(old)) && tells_apart(key, items(new)));
    let step = |(index, item): (usize, &'a Value)| match key.and_then(|key| item[key].as_str()) {
        Some(name) => (format!("[{name}]"), item),
        None => (format!("[{index}]"), item),
    };
    Some((items(old).iter().enumerate().map(step).collect(), items(new).iter().enumerate().map(step).collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(old: &Value, new: &Value) -> Vec<String> {
        let text = |value: Option<Value>| value.map_or("-".to_owned(), |value| value.to_string());
        fields(Some(old), Some(new))
            .into_iter()
            .map(|it| format!("{} {} {}", it.path, text(it.old), text(it.new)))
            .collect()
    }

    #[test]
    fn items_are_matched_by_name_and_bookkeeping_is_left_out() {
        let old = json!({
            "metadata": { "generation": 1, "labels": { "a.io/b": "1" } },
            "spec": { "containers": [{ "name": "web", "image": "v1", "args": ["a"] }], "ports": [{ "port": 1 }], "paused": true },
        });
        let new = json!({
            "metadata": { "generation": 2, "labels": { "a.io/b": "2" }, "annotations": { "keelson.dev/traceparent": "x" } },
            "spec": {
                "containers": [{ "name": "log" }, { "name": "web", "image": "v2", "args": ["a", "b"] }],
                "ports": [{ "port": 2 }],
                "emptyDir": {},
            },
        });
        let expected = [
            r#"metadata.labels[a.io/b] "1" "2""#,
            r#"spec.containers[log].name - "log""#,
            r#"spec.containers[web].image "v1" "v2""#,
            r#"spec.containers[web].args ["a"] ["a","b"]"#,
            "spec.ports[0].port 1 2",
            "spec.emptyDir - {}",
            "spec.paused true -",
        ];
        assert_eq!(lines(&old, &new), expected);
        let order = |names: [&str; 2]| json!({ "init": names.map(|name| json!({ "name": name })) });
        assert_eq!(lines(&order(["a", "b"]), &order(["b", "a"])), [r#"init (order) ["a","b"] ["b","a"]"#]);
    }

    #[test]
    fn hiding_leaves_names_and_plain_metadata() {
        let secret = json!({ "metadata": { "labels": { "a": "b" }, "annotations": { "copy": "cGFzcw==" } }, "data": { "key": "cGFzcw==" } });
        let mut fields = fields(None, Some(&secret));
        fields.iter_mut().for_each(Field::hide);
        let shown = serde_json::to_string(&fields).unwrap();
        assert!(!shown.contains("cGFzcw") && shown.contains("data.key") && shown.contains(r#""new":"b""#), "{shown}");
    }
}
