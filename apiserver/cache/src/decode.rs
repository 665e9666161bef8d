//! From the bytes in the store to a cached entry.
//!
//! The store keeps an object's JSON without its resourceVersion, which is the key's modification
//! revision; it is spliced in as the first member of `metadata`. Objects that an upstream server
//! wrote as protobuf are transcoded. Objects of custom kinds may be of another version of the kind,
//! or older than its schema: they are made what they are now. In the cache, every object of a kind
//! begins with the same bytes, `apiVersion` and `kind`, which lists leave out.

use apiserver_registry::Kind;
use apiserver_schema::locate;
use bytes::{BufMut, Bytes, BytesMut};
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::encode::encode;
use super::entry::Foreign;
use super::outline::Outline;
use super::texts::Texts;
use super::{Entry, canonical, trace};

const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    #[error("it is not a JSON object with metadata: {0}")]
    Json(#[from] serde_json::Error),
    #[error("it is not a known protobuf object: {0}")]
    Protobuf(String),
    #[error("it is no object")]
    NoObject,
}

#[derive(Deserialize)]
struct Shell {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    #[serde(default, deserialize_with = "pairs")]
    labels: Pairs,
    #[serde(default)]
    resource_version: Option<IgnoredAny>,
}

type Pairs = Vec<(Box<str>, Box<str>)>;

/// A map of texts as pairs, null as none.
fn pairs<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Pairs, D::Error> {
    struct PairsVisitor;
    impl<'de> Visitor<'de> for PairsVisitor {
        type Value = Pairs;

        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("a map of texts")
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(Vec::new())
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut pairs = Vec::with_capacity(map.size_hint().unwrap_or(2));
            while let Some(pair) = map.next_entry()? {
                pairs.push(pair);
            }
            Ok(pairs)
        }
    }
    deserializer.deserialize_any(PairsVisitor)
}

/// The object with what every object of its kind begins with.
fn opened(kind: &Kind, mut members: Map<String, Value>) -> Vec<u8> {
    members.shift_insert(0, "apiVersion".to_owned(), kind.api_version().into());
    members.shift_insert(1, "kind".to_owned(), kind.kind.clone().into());
    serde_json::to_vec(&members).expect("a JSON value always serializes")
}

/// `key` is the key below the kind's prefix.
pub fn decode(kind: &Kind, key: &str, stored: &[u8], revision: i64) -> Result<Entry, Malformed> {
    if stored.starts_with(PROTOBUF_MAGIC) {
        let object = apiserver_schema::protobuf::decode(stored)
            .map_err(|error| Malformed::Protobuf(error.to_string()))?;
        return decode_json(kind, key, &encode(&object), revision);
    }
    if let Some(form) = &kind.form {
        let mut object: Value = serde_json::from_slice(stored)?;
        let api_version = keelson_objects::meta::api_version(&object);
        let is_foreign = form.converter.is_some() && api_version != kind.api_version();
        let foreign = is_foreign.then(|| {
            Box::new(Foreign {
                api_version: api_version.to_owned(),
                ..Foreign::default()
            })
        });
        if !is_foreign {
            form.revive(&mut object);
        }
        let Value::Object(members) = object else {
            return Err(Malformed::NoObject);
        };
        return Ok(Entry {
            foreign,
            ..decode_json(kind, key, &opened(kind, members), revision)?
        });
    }
    decode_json(kind, key, stored, revision)
}

/// What selectors ask for, from one pass over the text, which also checks its syntax.
fn selectable(kind: &Kind, stored: &[u8]) -> Result<(Metadata, Texts), Malformed> {
    if kind.selectable_fields.is_empty() {
        return Ok((
            serde_json::from_slice::<Shell>(stored)?.metadata,
            Texts::default(),
        ));
    }
    let Outline(object) = serde_json::from_slice(stored)?;
    let fields = kind
        .selectable_fields
        .iter()
        .map(|field| field.value(kind, &object))
        .collect();
    Ok((Shell::deserialize(&object)?.metadata, fields))
}

/// The position behind the brace that opens `metadata`.
fn inside_metadata(stored: &[u8]) -> Option<usize> {
    locate::member(stored, 0, "metadata")
        .filter(|start| stored.get(*start) == Some(&b'{'))
        .map(|start| start + 1)
}

fn decode_json(kind: &Kind, key: &str, stored: &[u8], revision: i64) -> Result<Entry, Malformed> {
    let (metadata, fields) = selectable(kind, stored)?;
    if metadata.resource_version.is_some() {
        return decode_json(
            kind,
            key,
            &encode(&serde_json::from_slice(stored)?),
            revision,
        );
    }
    if !stored.starts_with(kind.opening.as_bytes()) {
        return decode_json(
            kind,
            key,
            &opened(kind, serde_json::from_slice(stored)?),
            revision,
        );
    }
    let canonical = canonical::from_store(kind, stored);
    let labels = metadata
        .labels
        .iter()
        .flat_map(|(key, value)| [key, value])
        .collect();
    assemble(
        kind,
        key,
        canonical.as_deref().unwrap_or(stored),
        revision,
        labels,
        fields,
    )
}

/// `served` has upstream's keys, begins as its kind does, and has no resourceVersion.
pub(super) fn assemble(
    kind: &Kind,
    key: &str,
    served: &[u8],
    revision: i64,
    labels: Texts,
    fields: Texts,
) -> Result<Entry, Malformed> {
    let brace = inside_metadata(served).ok_or(Malformed::NoObject)?;
    let (json, version_at) = splice(served, brace, revision);
    let (json, trace) = if kind.traced {
        trace::split(json)
    } else {
        (json, None)
    };
    Ok(Entry {
        key: key.into(),
        revision,
        json: json.into(),
        version_at,
        managed_fields_at: Default::default(),
        trace,
        labels,
        fields,
        foreign: None,
    })
}

/// Puts `"resourceVersion":"<revision>"` behind the brace that opens metadata.
fn splice(stored: &[u8], brace: usize, revision: i64) -> (Bytes, (u32, u32)) {
    const MEMBER: &[u8] = b"\"resourceVersion\":\"";
    let digits = revision.to_string();
    let empty = stored[brace..]
        .iter()
        .find(|byte| !byte.is_ascii_whitespace())
        == Some(&b'}');
    let mut json = BytesMut::with_capacity(stored.len() + MEMBER.len() + digits.len() + 2);
    json.put_slice(&stored[..brace]);
    json.put_slice(MEMBER);
    let from = json.len() as u32;
    json.put_slice(digits.as_bytes());
    let to = json.len() as u32;
    json.put_slice(if empty { b"\"" } else { b"\"," });
    json.put_slice(&stored[brace..]);
    (json.freeze(), (from, to))
}

/// The bytes of an object that was just stored, as its writer returns them.
pub fn with_version(stored: &Bytes, revision: i64) -> Option<Bytes> {
    Some(splice(stored, inside_metadata(stored)?, revision).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_map() -> Kind {
        let name = |object: &Value| object["data"]["k"].as_str().unwrap_or_default().to_owned();
        Kind::new("", "v1", "ConfigMap", "configmaps").selectable_field("data.k", name)
    }

    #[test]
    fn the_version_is_spliced_and_can_be_changed() {
        let table = [
            (
                r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"x"}}"#,
                r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"resourceVersion":"7","name":"x"}}"#,
            ),
            (
                r#"{"metadata":{}}"#,
                r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"resourceVersion":"7"}}"#,
            ),
            (
                r#"{"apiVersion":"v1","kind":"ConfigMap","data":{"metadata":{"a":1}},"metadata":{ "name":"x"}}"#,
                r#"{"apiVersion":"v1","kind":"ConfigMap","data":{"metadata":{"a":1}},"metadata":{"resourceVersion":"7","name":"x"}}"#,
            ),
            (
                r#"{"kind":"ConfigMap","metadata":{"name":"x","resourceVersion":"3"},"apiVersion":"v1"}"#,
                r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"resourceVersion":"7","name":"x"}}"#,
            ),
        ];
        for (stored, expected) in table {
            let entry = decode(&config_map(), "ns/x", stored.as_bytes(), 7).unwrap();
            assert_eq!(entry.to_json(), expected);
            assert_eq!(entry.json_at(123), expected.replace("\"7\"", "\"123\""));
        }
    }

    #[test]
    fn what_an_earlier_release_stored_is_served_with_upstreams_keys() {
        let stored = br#"{"apiVersion":"v1","kind":"Event","metadata":{"name":"x"},"count":0}"#;
        let event = decode(&Kind::new("", "v1", "Event", "events"), "ns/x", stored, 7)
            .unwrap()
            .value()
            .unwrap();
        assert_eq!(
            (event.get("eventTime"), event.get("count")),
            (Some(&Value::Null), None)
        );
    }

    #[test]
    fn labels_and_fields_are_read() {
        let stored = br#"{"metadata":{"name":"x","labels":{"a":"b","c":""}},"data":{"k":"v"}}"#;
        let entry = decode(&config_map(), "ns/x", stored, 7).unwrap();
        assert_eq!(
            ["a", "c"].map(|key| entry.labels.value(key)),
            [Some("b"), Some("")]
        );
        assert_eq!(entry.fields.get(0), Some("v"));
        assert_eq!(entry.field(&config_map(), "data.k"), Some("v"));
        assert_eq!(entry.field(&config_map(), "data.other"), None);
        assert_eq!((entry.namespace(), entry.name()), ("ns", "x"));
        assert!(
            decode(&config_map(), "ns/x", br#"{"metadata":{"labels":null}}"#, 7)
                .unwrap()
                .labels
                .get(0)
                .is_none()
        );
        assert!(decode(&config_map(), "ns/x", b"{}", 7).is_err());
    }
}
