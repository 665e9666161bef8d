//! The fields in which two revisions of an object differ.
//!
//! Objects are read as text, one level at a time: a parsed tree can be sixty times as large. Paths
//! repeat their beginnings, so the result has a limit of its own.

use std::collections::{HashMap, HashSet};
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// What changes with any write, or repeats the object.
const BOOKKEEPING: [&str; 11] = [
    "apiVersion",
    "kind",
    "metadata.name",
    "metadata.namespace",
    "metadata.creationTimestamp",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.resourceVersion",
    "metadata.annotations[keelson.dev/claimed-at]",
    "metadata.annotations[keelson.dev/traceparent]",
    "metadata.annotations[kubectl.kubernetes.io/last-applied-configuration]",
];
/// The size limit for the fields of one change. Two whole objects fit.
const MAX_BYTES: usize = 8 << 20;
/// How many steps a path may have, in one attempt after the other, until the fields fit. No change
/// can be hidden by its size.
const DEPTHS: [usize; 3] = [usize::MAX, 2, 0];
const WHOLE: &str = "(whole object)";
/// Longer values are equal only if they are spelled alike.
const MAX_PARSED_LENGTH: usize = 16 << 10;

#[derive(Debug, Serialize)]
pub(super) struct Field {
    /// Such as `spec.containers[web].image`.
    pub path: String,
    /// None: it was absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Box<RawValue>>,
    /// Both values are placeholders.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
}

impl Field {
    /// Hides the values unless they are plain metadata. Tools copy whole objects into annotations.
    pub fn hide(&mut self) {
        let is_metadata =
            self.path.starts_with("metadata.") && !self.path.starts_with("metadata.annotations");
        if !is_metadata && self.path != "type" {
            self.hidden = true;
            self.old
                .iter_mut()
                .chain(&mut self.new)
                .for_each(|value| *value = json("(hidden)"));
        }
    }

    /// No less than it takes in memory or in a response.
    pub fn bytes(&self) -> usize {
        let values: usize = self
            .old
            .iter()
            .chain(&self.new)
            .map(|value| value.get().len())
            .sum();
        size_of::<Field>() + json(&self.path).get().len() + values
    }
}

fn json(text: impl Serialize) -> Box<RawValue> {
    to_raw_value(&text).expect("strings are JSON")
}

pub(super) fn fields(old: Option<&RawValue>, new: Option<&RawValue>) -> Vec<Field> {
    let attempt = |depth: &usize| {
        let mut comparison = Comparison::default();
        comparison
            .compare(old, new, *depth)
            .ok()
            .map(|()| comparison.fields)
    };
    DEPTHS.iter().find_map(attempt).unwrap_or_default()
}

struct TooLarge;

#[derive(Default)]
struct Comparison {
    /// The field path of the values that are being compared.
    path: String,
    fields: Vec<Field>,
    bytes: usize,
}

impl Comparison {
    fn compare(
        &mut self,
        old: Option<&RawValue>,
        new: Option<&RawValue>,
        depth: usize,
    ) -> Result<(), TooLarge> {
        let [old, new] = [old, new].map(|value| value.filter(|value| value.get() != "null"));
        if old.map(RawValue::get) == new.map(RawValue::get)
            || BOOKKEEPING.contains(&self.path.as_str())
        {
            return Ok(());
        }
        // `emptyDir: {}` says something by being there.
        let is_empty_map = old.xor(new).is_some_and(|value| value.get() == "{}");
        let Some([old_parts, new_parts]) = (depth > 0 && !is_empty_map)
            .then(|| parts([old, new]))
            .flatten()
        else {
            return if is_respelled(old, new) {
                Ok(())
            } else {
                self.report("", old, new)
            };
        };
        let mut unmatched: HashMap<&str, &RawValue> =
            old_parts.iter().map(|(step, it)| (&**step, *it)).collect();
        let before = self.fields.len();
        for (step, new) in &new_parts {
            self.descend(step, unmatched.remove(step.as_str()), Some(new), depth)?;
        }
        for (step, old) in old_parts
            .iter()
            .filter(|(step, _)| unmatched.contains_key(step.as_str()))
        {
            self.descend(step, Some(old), None, depth)?;
        }
        if self.fields.len() == before
            && old
                .zip(new)
                .is_some_and(|(old, _)| old.get().starts_with('['))
        {
            let order = |parts: &Parts<'_>| {
                json(Vec::from_iter(
                    parts.iter().map(|it| it.0.trim_matches(['[', ']'])),
                ))
            };
            let (old, new) = (order(&old_parts), order(&new_parts));
            if old.get() != new.get() {
                return self.report(" (order)", Some(&old), Some(&new));
            }
        }
        Ok(())
    }

    fn descend(
        &mut self,
        step: &str,
        old: Option<&RawValue>,
        new: Option<&RawValue>,
        depth: usize,
    ) -> Result<(), TooLarge> {
        let length = self.path.len();
        self.path += if length == 0 {
            step.trim_start_matches('.')
        } else {
            step
        };
        self.compare(old, new, depth - 1)?;
        self.path.truncate(length);
        Ok(())
    }

    fn report(
        &mut self,
        suffix: &str,
        old: Option<&RawValue>,
        new: Option<&RawValue>,
    ) -> Result<(), TooLarge> {
        let is_whole = self.path.is_empty();
        let path = if is_whole {
            WHOLE.to_owned()
        } else {
            format!("{}{suffix}", self.path)
        };
        let field = Field {
            path,
            old: old.map(RawValue::to_owned),
            new: new.map(RawValue::to_owned),
            hidden: false,
        };
        self.bytes += field.bytes();
        self.fields.push(field);
        if self.bytes <= MAX_BYTES || is_whole {
            Ok(())
        } else {
            Err(TooLarge)
        }
    }
}

fn is_respelled(old: Option<&RawValue>, new: Option<&RawValue>) -> bool {
    let parsed = |value: Option<&RawValue>| {
        serde_json::from_str::<Value>(
            value
                .map(RawValue::get)
                .filter(|text| text.len() <= MAX_PARSED_LENGTH)?,
        )
        .ok()
    };
    old.is_some() && parsed(new).is_some_and(|new| parsed(old) == Some(new))
}

/// Each with the step that leads to it.
type Parts<'a> = Vec<(String, &'a RawValue)>;

/// None: the values are compared whole.
fn parts(values: [Option<&RawValue>; 2]) -> Option<[Parts<'_>; 2]> {
    let all_begin_with = |bracket: char| {
        values
            .iter()
            .flatten()
            .all(|value| value.get().starts_with(bracket))
    };
    if all_begin_with('{') {
        let [old, new] = values.map(|value| members(value.map_or("{}", RawValue::get)));
        return Some([old?, new?]);
    }
    if !all_begin_with('[') {
        return None;
    }
    let [old, new] = values.map(|value| {
        serde_json::from_str::<Vec<&RawValue>>(value.map_or("[]", RawValue::get)).ok()
    });
    let lists = [old?, new?];
    if lists.iter().all(Vec::is_empty)
        || !lists
            .iter()
            .flatten()
            .all(|item| item.get().starts_with('{'))
    {
        return None;
    }
    let by_key = |key: usize| Some([named(&lists[0], key)?, named(&lists[1], key)?]);
    let by_index = |list: Vec<_>| {
        list.into_iter()
            .enumerate()
            .map(|(index, item)| (format!("[{index}]"), item))
            .collect()
    };
    Some(
        (0..ITEM_KEYS)
            .find_map(by_key)
            .unwrap_or_else(|| lists.map(by_index)),
    )
}

const ITEM_KEYS: usize = 4;

/// A list is compared item by item if one of these tells its items apart.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ItemKeys<'a> {
    #[serde(borrow)]
    name: Option<&'a RawValue>,
    r#type: Option<&'a RawValue>,
    mount_path: Option<&'a RawValue>,
    key: Option<&'a RawValue>,
}

/// None: that key does not tell the items apart.
fn named<'a>(items: &[&'a RawValue], which: usize) -> Option<Parts<'a>> {
    let mut seen = HashSet::new();
    let step = |item: &&'a RawValue| {
        let ItemKeys {
            name,
            r#type,
            mount_path,
            key,
        } = serde_json::from_str(item.get()).ok()?;
        let keys: [_; ITEM_KEYS] = [name, r#type, mount_path, key];
        let name: String = serde_json::from_str(keys[which]?.get()).ok()?;
        seen.insert(name.clone())
            .then(|| (format!("[{name}]"), *item))
    };
    items.iter().map(step).collect()
}

/// Splits a JSON object into its members, in the order of the text.
fn members(map: &str) -> Option<Parts<'_>> {
    struct Members;

    impl<'a> Visitor<'a> for Members {
        type Value = Parts<'a>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a map")
        }

        fn visit_map<Map: MapAccess<'a>>(self, mut map: Map) -> Result<Parts<'a>, Map::Error> {
            let mut parts = Vec::new();
            while let Some((name, value)) = map.next_entry::<String, _>()? {
                let is_plain = !name.is_empty()
                    && name
                        .chars()
                        .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
                parts.push((
                    if is_plain {
                        format!(".{name}")
                    } else {
                        format!("[{name}]")
                    },
                    value,
                ));
            }
            Ok(parts)
        }
    }

    serde_json::Deserializer::from_str(map)
        .deserialize_map(Members)
        .ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(old: &Value, new: &Value) -> Vec<String> {
        let text =
            |value: Option<Box<RawValue>>| value.map_or("-".to_owned(), |value| value.to_string());
        fields(Some(&json(old)), Some(&json(new)))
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
        assert_eq!(
            lines(&order(["a", "b"]), &order(["b", "a"])),
            [r#"init (order) ["a","b"] ["b","a"]"#]
        );
    }

    #[test]
    fn a_change_with_too_many_long_paths_is_shown_in_larger_parts() {
        let long = "k".repeat(5000);
        let items = json!(vec![json!({ "a": 0 }); 20_000]);
        let members: Value = (0..20_000)
            .map(|number| (number.to_string(), json!(0)))
            .collect();
        for (new, expected) in [
            (
                json!({ "spec": { "a": { &long: items }, "b": 1 } }),
                &["spec.a", "spec.b"][..],
            ),
            (json!({ &long: members }), &[WHOLE]),
        ] {
            let fields = fields(None, Some(&json(new)));
            assert_eq!(
                Vec::from_iter(fields.iter().map(|field| &field.path)),
                expected
            );
        }
    }

    #[test]
    fn the_order_of_members_is_no_change() {
        let old = json!({ "list": [{ "a": 1, "b": 2 }], "mixed": [1, { "a": 1, "b": 2 }] });
        let new = json!({ "mixed": [1, { "b": 2, "a": 1 }], "list": [{ "b": 2, "a": 1 }] });
        assert_eq!(lines(&old, &new), [""; 0]);
    }

    #[test]
    fn hiding_leaves_names_and_plain_metadata() {
        let secret = json!({ "metadata": { "labels": { "a": "b" }, "annotations": { "copy": "cGFzcw==" } }, "data": { "key": "cGFzcw==" } });
        let mut fields = fields(None, Some(&json(secret)));
        fields.iter_mut().for_each(Field::hide);
        let shown = serde_json::to_string(&fields).unwrap();
        assert!(
            !shown.contains("cGFzcw")
                && shown.contains("data.key")
                && shown.contains(r#""new":"b""#),
            "{shown}"
        );
    }
}
