//! JSON as values: nothing is copied but numbers.

use std::sync::Arc;

use base64::Engine;
use serde_json::Value as Json;

use super::time::{Duration, Timestamp};
use super::{List, Map, Text, Value};
use crate::error::Error;
use crate::schema::{List as ListSchema, ListKind, Schema, Shape};

static ANY: ListSchema = ListSchema {
    element: Schema::DYN,
    kind: ListKind::Atomic,
};
static DYN: Schema = Schema::DYN;

impl<'a> Value<'a> {
    /// JSON of which nothing is known.
    pub fn json(json: &'a Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(value) => Self::Bool(*value),
            Json::Number(number) => match number.as_i64() {
                Some(value) => Self::Int(value),
                None => Self::Double(number.as_f64().unwrap_or_default()),
            },
            Json::String(text) => Self::String(Text::Borrowed(text)),
            Json::Array(items) => Self::List(List::Json(items, &ANY)),
            Json::Object(entries) => Self::Map(Map::Json(entries, &DYN)),
        }
    }

    /// JSON as its schema says.
    ///
    /// # Errors
    /// It is not what the schema says.
    pub fn read(json: &'a Json, schema: &'a Schema) -> Result<Self, Error> {
        if json.is_null() {
            let message = "invalid data, got null for schema with nullable=false";
            return if schema.nullable {
                Ok(Self::Null)
            } else {
                Err(Error::text(message))
            };
        }
        let value = match (&schema.shape, json) {
            (Shape::Dyn, _) => Some(Self::json(json)),
            (Shape::Bool, Json::Bool(value)) => Some(Self::Bool(*value)),
            (Shape::Integer, Json::Number(number)) => whole(number).map(Self::Int),
            (Shape::Number, Json::Number(number)) => number.as_f64().map(Self::Double),
            (Shape::List(list), Json::Array(items)) => Some(Self::List(List::Json(items, list))),
            (Shape::Map(value), Json::Object(entries)) => {
                Some(Self::Map(Map::Json(entries, value)))
            }
            (Shape::Object(object), Json::Object(entries)) => {
                Some(Self::Map(Map::Object(entries, object)))
            }
            (shape, Json::String(text)) => return string(shape, text),
            _ => None,
        };
        value.ok_or_else(|| mismatch(&schema.shape))
    }

    /// The value as JSON, as a patch or an annotation takes it.
    ///
    /// # Errors
    /// It has no form in JSON.
    pub fn to_json(&self) -> Result<Json, Error> {
        let wrong = || Error::new(format!("{} cannot be converted to JSON", self.type_of()));
        Ok(match self {
            Self::Null | Self::Optional(None) => Json::Null,
            Self::Bool(value) => Json::Bool(*value),
            Self::Int(value) => (*value).into(),
            Self::Uint(value) => (*value).into(),
            Self::Double(value) => serde_json::Number::from_f64(*value)
                .map(Json::Number)
                .ok_or_else(wrong)?,
            Self::String(text) => Json::String(text.to_string()),
            Self::Bytes(bytes) => base64::engine::general_purpose::STANDARD
                .encode(bytes)
                .into(),
            Self::Duration(value) => value.to_string().into(),
            Self::Timestamp(value) => value.to_string().into(),
            Self::Quantity(value) => value.to_string().into(),
            Self::List(List::Json(items, _)) => Json::Array(items.to_vec()),
            Self::List(List::Made(items)) => {
                Json::Array(items.iter().map(Self::to_json).collect::<Result<_, _>>()?)
            }
            Self::Map(Map::Json(entries, _) | Map::Object(entries, _)) => {
                Json::Object((*entries).clone())
            }
            Self::Map(Map::Made(entries)) => {
                let entry = |(key, value): (&Value<'_>, &Value<'_>)| {
                    Ok((key.to_string(), value.to_json()?))
                };
                Json::Object(entries.iter().map(entry).collect::<Result<_, Error>>()?)
            }
            Self::Struct(record) => {
                let field = |(name, value): &(Arc<str>, Value<'_>)| {
                    Ok((name.to_string(), value.to_json()?))
                };
                Json::Object(
                    record
                        .fields
                        .iter()
                        .map(field)
                        .collect::<Result<_, Error>>()?,
                )
            }
            Self::Optional(Some(value)) => value.to_json()?,
            _ => return Err(wrong()),
        })
    }
}

fn whole(number: &serde_json::Number) -> Option<i64> {
    number.as_i64().or_else(|| {
        let value = number.as_f64()?;
        (value.fract() == 0.0 && value.abs() < 9.2e18).then_some(value as i64)
    })
}

fn mismatch(shape: &Shape) -> Error {
    Error::text(match shape {
        Shape::Object(_) | Shape::Map(_) => {
            "invalid data, expected a map for the provided schema with type=object"
        }
        Shape::List(_) => "invalid data, expected an array for the provided schema with type=array",
        Shape::Bool => "invalid data, expected bool",
        Shape::Integer => "invalid data, expected int",
        Shape::Number => "invalid data, expected float",
        _ => "invalid data, expected string",
    })
}

fn string<'a>(shape: &Shape, text: &'a str) -> Result<Value<'a>, Error> {
    let wrong = |what: &str| Error::new(format!("Invalid {what} {text}"));
    match shape {
        Shape::String => Ok(Value::String(Text::Borrowed(text))),
        Shape::Duration => Duration::parse(text)
            .map(Value::Duration)
            .ok_or_else(|| wrong("duration")),
        Shape::Date => Timestamp::parse_date(text)
            .map(Value::Timestamp)
            .ok_or_else(|| wrong("date formatted string")),
        Shape::DateTime => {
            let read = Timestamp::parse(text).and_then(Result::ok);
            read.map(Value::Timestamp)
                .ok_or_else(|| wrong("date-time formatted string"))
        }
        Shape::Bytes => {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text);
            bytes
                .map(|bytes| Value::Bytes(bytes.into()))
                .map_err(|_| wrong("byte formatted string"))
        }
        _ => Err(mismatch(shape)),
    }
}
