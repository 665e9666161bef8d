//! Reads a configuration file so that each value stays as it was typed. To YAML, `1.10` is the
//! number 1.1, `007` is 7, and `no` is false, which would silently change a label or a name.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use keelson_formats::json::Limits;
use keelson_formats::yaml::{from_slice, parse_yaml};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Deserialize, DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// Replaces by its spelling each number and boolean of the `document` that would be written
/// otherwise.
pub fn restore(document: &mut Value, source: &str) {
    // The reader gives a scalar's spelling to a type that asks for a string there, and a type
    // cannot both ask for one and look whether it is a list. So each depth is read apart, down to
    // the items of `runtimes.NAME.KEY`.
    restore_level::<Below<Spelling>>(document, source);
    restore_level::<Below<Below<Spelling>>>(document, source);
    restore_level::<Below<Below<Below<Spelling>>>>(document, source);
    restore_level::<Below<Below<Below<Below<Spelling>>>>>(document, source);
}

/// The boolean that a value stands for in YAML 1.1, for a setting that takes nothing else.
pub fn boolean(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| {
        parse_yaml(value.as_str()?.as_bytes(), &Limits::default())
            .ok()?
            .value
            .as_bool()
    })
}

/// Whether the value of `key.name` is null since nothing was typed, and not `null` or `~`.
pub fn is_blank(source: &str, key: &str, name: &str) -> bool {
    level::<Below<Below<Spelling>>>(source)[key][name] == ""
}

fn level<Level: DeserializeOwned + Into<Value>>(source: &str) -> Value {
    from_slice::<Level>(source.as_bytes(), &Limits::default())
        .map(Into::into)
        .unwrap_or_default()
}

fn restore_level<Level: DeserializeOwned + Into<Value>>(document: &mut Value, source: &str) {
    replace(document, &level::<Level>(source));
}

fn replace(value: &mut Value, spelled: &Value) {
    match value {
        Value::Object(members) => members
            .iter_mut()
            .for_each(|(name, member)| replace(member, &spelled[name])),
        Value::Array(items) => items
            .iter_mut()
            .enumerate()
            .for_each(|(index, item)| replace(item, &spelled[index])),
        Value::Bool(_) | Value::Number(_)
            if spelled.is_string() && *spelled != value.to_string().as_str() =>
        {
            value.clone_from(spelled);
        }
        _ => {}
    }
}

/// None for a list or a mapping.
struct Spelling(Option<String>);

impl<'de> Deserialize<'de> for Spelling {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(String::deserialize(deserializer).ok()))
    }
}

impl From<Spelling> for Value {
    fn from(spelling: Spelling) -> Value {
        spelling.0.into()
    }
}

/// A list or a mapping of `Inner`. Null for a scalar.
struct Below<Inner>(Value, PhantomData<Inner>);

impl<Inner> From<Below<Inner>> for Value {
    fn from(below: Below<Inner>) -> Value {
        below.0
    }
}

impl<'de, Inner: Deserialize<'de> + Into<Value>> Deserialize<'de> for Below<Inner> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(
            deserializer
                .deserialize_any(Self(Value::Null, PhantomData))
                .unwrap_or_default(),
            PhantomData,
        ))
    }
}

impl<'de, Inner: Deserialize<'de> + Into<Value>> Visitor<'de> for Below<Inner> {
    type Value = Value;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a list or a mapping")
    }

    fn visit_seq<Items: SeqAccess<'de>>(self, items: Items) -> Result<Value, Items::Error> {
        Vec::<Inner>::deserialize(SeqAccessDeserializer::new(items)).map(Value::from_iter)
    }

    fn visit_map<Members: MapAccess<'de>>(self, members: Members) -> Result<Value, Members::Error> {
        BTreeMap::<String, Inner>::deserialize(MapAccessDeserializer::new(members))
            .map(Value::from_iter)
    }
}
