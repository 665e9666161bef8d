//! Conversions between types: `int('5')`, `string(1.5)`.

use super::show::double;
use super::time::{Duration, Timestamp};
use super::{Text, Value};
use crate::error::Error;
use crate::types::Type;

const INT_OVERFLOW: Error = Error::text("integer overflow");
const UINT_OVERFLOW: Error = Error::text("unsigned integer overflow");

/// The value as one of another type.
///
/// # Errors
/// There is no such conversion, or not for this value.
pub fn convert<'a>(value: &Value<'a>, to: &Type) -> Result<Value<'a>, Error> {
    if value.type_of() == *to {
        return Ok(value.clone());
    }
    let converted = match (value, to) {
        (_, Type::String) => to_text(value)?.map(Value::String),
        (Value::String(text), _) => return from_text(text, to),
        (Value::Double(double), Type::Int) => {
            // Go's bounds: doubles at the edges of the range are refused, though some are exact.
            let fits = *double > i64::MIN as f64 && *double < i64::MAX as f64;
            return if fits {
                Ok(Value::Int(*double as i64))
            } else {
                Err(INT_OVERFLOW)
            };
        }
        (Value::Double(double), Type::Uint) => {
            let fits = *double >= 0.0 && *double < u64::MAX as f64;
            return if fits {
                Ok(Value::Uint(*double as u64))
            } else {
                Err(UINT_OVERFLOW)
            };
        }
        (Value::Uint(value), Type::Int) => {
            return i64::try_from(*value)
                .map(Value::Int)
                .map_err(|_| INT_OVERFLOW);
        }
        (Value::Int(value), Type::Uint) => {
            return u64::try_from(*value)
                .map(Value::Uint)
                .map_err(|_| UINT_OVERFLOW);
        }
        (Value::Int(value), Type::Double) => Some(Value::Double(*value as f64)),
        (Value::Uint(value), Type::Double) => Some(Value::Double(*value as f64)),
        (Value::Duration(value), Type::Int) => Some(Value::Int(value.0)),
        (Value::Int(value), Type::Duration) => Some(Value::Duration(Duration(*value))),
        (Value::Timestamp(value), Type::Int) => Some(Value::Int(value.seconds())),
        (Value::Int(value), Type::Timestamp) => {
            Some(Value::Timestamp(Timestamp::from_seconds(*value)?))
        }
        _ => None,
    };
    converted.ok_or(Error::NoOverload)
}

/// The text that `string()` gives.
///
/// # Errors
/// Bytes are no text.
pub fn to_text<'a>(value: &Value<'a>) -> Result<Option<Text<'a>>, Error> {
    let text = match value {
        Value::String(text) => return Ok(Some(text.clone())),
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Uint(value) => value.to_string(),
        Value::Double(value) => double(*value),
        Value::Duration(value) => value.to_string(),
        Value::Timestamp(value) => value.to_string(),
        Value::Ip(value) => value.to_string(),
        Value::Cidr(value) => value.to_string(),
        Value::Type(value) => value.runtime_name().to_owned(),
        Value::Bytes(bytes) => {
            let text = std::str::from_utf8(bytes);
            text.map_err(|_| Error::text("invalid UTF-8 in bytes, cannot convert to string"))?
                .to_owned()
        }
        _ => return Ok(None),
    };
    Ok(Some(Text::Shared(text.into())))
}

fn from_text<'a>(text: &str, to: &Type) -> Result<Value<'a>, Error> {
    let read = match to {
        Type::Int => text.parse().ok().map(Value::Int),
        Type::Uint if !text.starts_with('+') => text.parse().ok().map(Value::Uint),
        Type::Double => text
            .parse()
            .ok()
            .filter(|_| !text.is_empty())
            .map(Value::Double),
        Type::Bool => match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(Value::Bool(false)),
            _ => None,
        },
        Type::Bytes => Some(Value::Bytes(text.as_bytes().into())),
        Type::Duration => Duration::parse(text).map(Value::Duration),
        Type::Timestamp => Timestamp::parse(text).transpose()?.map(Value::Timestamp),
        _ => return Err(Error::NoOverload),
    };
    read.ok_or_else(|| Error::conversion(&Type::String, to))
}
