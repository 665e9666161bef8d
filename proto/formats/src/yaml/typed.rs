//! Hands a document to a type, which says where it wants a string. YAML alone does not: `60` is a
//! number in one field and an argument in the next.
//!
//! A type's decoder is compiled for each type of map that it may be given, with those of all its
//! fields. So there is only one, and scalars do not go through the deserializer of [`Value`].

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

#[derive(Clone, Copy)]
pub(super) struct Spelled<'de> {
    pub value: &'de Value,
    /// The same tree, with every scalar as a string.
    pub spelled: &'de Value,
}

impl<'de> Spelled<'de> {
    fn members(self, with_nulls: bool) -> impl Iterator<Item = (&'de str, Spelled<'de>)> {
        let members = self.value.as_object().into_iter().flatten();
        let members = members.filter(move |(_, value)| with_nulls || !value.is_null());
        members.map(move |(name, value)| {
            (
                name.as_str(),
                Spelled {
                    value,
                    spelled: &self.spelled[name],
                },
            )
        })
    }

    fn items(self) -> impl ExactSizeIterator<Item = Spelled<'de>> {
        let items = self.value.as_array().map_or(&[][..], Vec::as_slice);
        items.iter().enumerate().map(move |(index, value)| Spelled {
            value,
            spelled: &self.spelled[index],
        })
    }
}

impl<'de> IntoDeserializer<'de, Error> for Spelled<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Spelled<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(_) => visitor.visit_map(MapDeserializer::new(self.members(true))),
            Value::Array(_) => SeqDeserializer::new(self.items()).deserialize_any(visitor),
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::Bool(flag) => visitor.visit_bool(*flag),
            Value::Null => visitor.visit_unit(),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if !self.value.is_object() {
            return self.deserialize_any(visitor);
        }
        visitor.visit_map(MapDeserializer::new(self.members(false)))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.spelled.deserialize_str(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.spelled.deserialize_string(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.value.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct seq tuple tuple_struct map
        identifier ignored_any
    }
}
