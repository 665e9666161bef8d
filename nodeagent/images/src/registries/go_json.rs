//! Reads JSON objects as Go's `encoding/json` fills a struct, since containerd and the kubelet
//! decide what these documents mean: names match in any case, `null` is like a missing field, and
//! of several values the last counts.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

/// Elements of one list. A few bytes of JSON each would otherwise become a hundred times as much
/// memory.
const MAX_ELEMENTS: usize = 50_000;

/// The values that a document gives for one field, still unread.
#[derive(Debug, Default)]
pub struct Field<'a>(Vec<&'a RawValue>);

impl<'a> Field<'a> {
    /// Parses a whole document.
    pub fn document(text: &'a str) -> serde_json::Result<Field<'a>> {
        serde_json::from_str(text).map(Field::of)
    }

    pub fn of(value: &'a RawValue) -> Field<'a> {
        Field(
            Some(value)
                .filter(|value| value.get() != "null")
                .into_iter()
                .collect(),
        )
    }

    pub fn is_present(&self) -> bool {
        !self.0.is_empty()
    }

    pub fn value<T: Deserialize<'a> + Default>(&self) -> serde_json::Result<T> {
        self.0.last().map_or_else(
            || Ok(T::default()),
            |value| serde_json::from_str(value.get()),
        )
    }

    pub fn list<T>(
        &self,
        read: impl Fn(&Field<'a>) -> serde_json::Result<T>,
    ) -> serde_json::Result<Vec<T>> {
        let elements: Vec<&RawValue> = self.value()?;
        if elements.len() > MAX_ELEMENTS {
            return Err(serde_json::Error::custom(format!(
                "a list has more than {MAX_ELEMENTS} elements"
            )));
        }
        elements
            .into_iter()
            .map(|element| read(&Field::of(element)))
            .collect()
    }

    /// The fields of an object, by their names in lower case.
    pub fn fields<const N: usize>(&self, names: [&str; N]) -> serde_json::Result<[Field<'a>; N]> {
        let mut fields = names.map(|_| Field::default());
        self.for_each_entry(|name, value| {
            // Convert to upper case first, since Go also takes the long s for an s.
            let name = name.to_uppercase().to_lowercase();
            if let Some(position) = names.iter().position(|wanted| *wanted == name) {
                fields[position].0.extend(Field::of(value).0);
            }
        })?;
        Ok(fields)
    }

    /// For an object that is a map: its names are data, and stay as they are.
    pub fn for_each_entry(
        &self,
        mut visit: impl FnMut(String, &'a RawValue),
    ) -> serde_json::Result<()> {
        self.0.iter().try_for_each(|object| {
            serde_json::Deserializer::from_str(object.get()).deserialize_map(Entries(&mut visit))
        })
    }
}

struct Entries<F>(F);

impl<'a, F: FnMut(String, &'a RawValue)> Visitor<'a> for Entries<F> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<Map: MapAccess<'a>>(mut self, mut map: Map) -> Result<(), Map::Error> {
        while let Some((name, value)) = map.next_entry()? {
            (self.0)(name, value);
        }
        Ok(())
    }
}
