//! Maps: by which keys an entry is found, whatever the map is made of.

use indexmap::IndexMap;

use super::{Map, Text, Value};
use crate::error::Error;

/// A key, the same for equal numbers of different types.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    Null,
    Bool(bool),
    Whole(i128),
    /// The bits of a number that is not whole.
    Broken(u64),
    Text(Box<str>),
}

impl Key {
    /// None for what cannot be a key: lists, maps and the like.
    pub fn of(value: &Value<'_>) -> Option<Self> {
        Some(match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Whole((*value).into()),
            Value::Uint(value) => Self::Whole((*value).into()),
            Value::Double(value) if value.fract() == 0.0 && value.abs() < 1e19 => {
                Self::Whole(*value as i128)
            }
            Value::Double(value) => Self::Broken(value.to_bits()),
            Value::String(text) => Self::Text((**text).into()),
            _ => return None,
        })
    }
}

/// A map that an expression made, in the order in which it was made.
#[derive(Clone, Debug, Default)]
pub struct Entries<'a>(IndexMap<Key, (Value<'a>, Value<'a>)>, Missing);

/// What an index gives where there is no such key.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Missing {
    #[default]
    Nothing,
    EmptyMap,
}

impl<'a> Entries<'a> {
    /// An index with a key that it does not have gives an empty map.
    pub(crate) fn of_maps() -> Self {
        Self(IndexMap::new(), Missing::EmptyMap)
    }

    pub fn get(&self, key: &Value<'_>) -> Option<&Value<'a>> {
        Some(&self.0.get(&Key::of(key)?)?.1)
    }

    /// Puts an entry in. Gives whether the key was new.
    ///
    /// # Errors
    /// The key cannot be one.
    pub fn insert(&mut self, key: Value<'a>, value: Value<'a>) -> Result<bool, Error> {
        let found = Key::of(&key).filter(|_| !matches!(key, Value::Null | Value::Double(_)));
        let found =
            found.ok_or_else(|| Error::new(format!("unsupported key type: {}", key.type_of())))?;
        Ok(self.0.insert(found, (key, value)).is_none())
    }

    pub fn remove(&mut self, key: &Value<'_>) {
        if let Some(key) = Key::of(key) {
            self.0.shift_remove(&key);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Value<'a>, &Value<'a>)> {
        self.0.values().map(|(key, value)| (key, value))
    }
}

impl<'a> Map<'a> {
    /// See [`Entries::of_maps`].
    pub(crate) fn for_missing_key(&self) -> Option<Value<'a>> {
        matches!(self, Self::Made(entries) if entries.1 == Missing::EmptyMap)
            .then(|| Value::Map(Self::Made(Default::default())))
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Json(entries, _) | Self::Object(entries, _) => entries.len(),
            Self::Made(entries) => entries.0.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value at a key.
    ///
    /// # Errors
    /// The value is not what its schema says, or the key cannot be one of this map.
    pub fn get(&self, key: &Value<'_>) -> Result<Option<Value<'a>>, Error> {
        match (self, key) {
            (Self::Made(entries), _) => Ok(entries.get(key).cloned()),
            (_, Value::String(name)) => self.field(name),
            (Self::Json(..), _) => Ok(None),
            (Self::Object(..), _) => Err(Error::NoOverload),
        }
    }

    /// The same where the key is text, as it is in JSON.
    ///
    /// # Errors
    /// As above.
    pub fn field(&self, name: &str) -> Result<Option<Value<'a>>, Error> {
        match self {
            Self::Json(entries, schema) => entries
                .get(name)
                .map(|json| Value::read(json, schema))
                .transpose(),
            Self::Object(entries, object) => {
                let Some(field) = object.field(name) else {
                    return Ok(None);
                };
                match entries.get(&*field.key) {
                    None | Some(serde_json::Value::Null) => Ok(None),
                    Some(json) => Value::read(json, &field.schema).map(Some),
                }
            }
            Self::Made(entries) => Ok(entries
                .0
                .get(&Key::Text(name.into()))
                .map(|(_, value)| value.clone())),
        }
    }

    pub fn keys(&self) -> Vec<Value<'a>> {
        match self {
            Self::Json(entries, _) => entries
                .keys()
                .map(|key| Value::String(Text::Borrowed(key)))
                .collect(),
            Self::Object(entries, object) => {
                let there = object
                    .fields
                    .iter()
                    .filter(|(_, field)| entries.contains_key(&*field.key));
                there
                    .map(|(name, _)| Value::String(Text::Borrowed(name)))
                    .collect()
            }
            Self::Made(entries) => entries.iter().map(|(key, _)| key.clone()).collect(),
        }
    }
}
