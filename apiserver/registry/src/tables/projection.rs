//! Parses only some members of an object. A tree of values takes ten times the memory of its JSON,
//! and most of the time of a table.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// The parts of a value that are wanted.
#[derive(Debug)]
pub enum Projection {
    Whole,
    /// These members of an object, or of each item of a list. Any other value is read as null.
    Members(BTreeMap<String, Projection>),
}

impl Projection {
    /// Returns the projection that has only the type and the metadata of an object.
    pub fn metadata() -> Projection {
        Projection::Members(
            ["apiVersion", "kind", "metadata"]
                .map(|name| (name.to_owned(), Projection::Whole))
                .into(),
        )
    }

    /// Adds everything at and below a path of member names.
    pub fn add(&mut self, path: &[impl AsRef<str>]) {
        let Projection::Members(members) = self else {
            return;
        };
        let Some((first, rest)) = path.split_first() else {
            return *self = Projection::Whole;
        };
        members
            .entry(first.as_ref().to_owned())
            .or_insert(Projection::Members(BTreeMap::new()))
            .add(rest);
    }

    pub fn parse(&self, json: &[u8]) -> serde_json::Result<Value> {
        self.deserialize(&mut serde_json::Deserializer::from_slice(json))
    }
}

impl<'de> DeserializeSeed<'de> for &Projection {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self {
            Projection::Whole => Value::deserialize(deserializer),
            Projection::Members(members) => deserializer.deserialize_any(Members(self, members)),
        }
    }
}

/// A [`Projection::Members`], and its members.
struct Members<'p>(&'p Projection, &'p BTreeMap<String, Projection>);

/// The name of a member, which is borrowed unless it has an escape.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

macro_rules! as_null {
    ($($visit:ident($($type:ty)?)),*) => {$(
        fn $visit<E>(self $(, _: $type)?) -> Result<Value, E> {
            Ok(Value::Null)
        }
    )*};
}

impl<'de> Visitor<'de> for Members<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    as_null!(
        visit_unit(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| list.next_element_seed(self.0).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(Name(name)) = map.next_key()? {
            match self.1.get(&*name) {
                Some(projection) => {
                    _ = members.insert(name.into_owned(), map.next_value_seed(projection)?)
                }
                None => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(members.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_wanted_members_are_parsed() {
        let object = json!({
            "kind": "Report", "metadata": {"name": "a"}, "other": [1],
            "report": {"summary": {"high": 1, "low": 2}, "a\"b": true, "findings": [{"id": 1, "text": "long"}, 7]},
        });
        let mut projection = Projection::metadata();
        for path in [
            "report.summary.high",
            "report.summary",
            "report.a\"b",
            "report.findings.id",
            "metadata.name.x",
            "no.x",
        ] {
            projection.add(&Vec::from_iter(path.split('.')));
        }
        let expected = json!({
            "kind": "Report", "metadata": {"name": "a"},
            "report": {"summary": {"high": 1, "low": 2}, "a\"b": true, "findings": [{"id": 1}, null]},
        });
        assert_eq!(
            projection.parse(object.to_string().as_bytes()).unwrap(),
            expected
        );
    }
}
