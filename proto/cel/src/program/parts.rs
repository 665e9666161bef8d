//! Parts of values, and values of parts.

use std::sync::Arc;

use crate::error::Error;
use crate::library::Run;
use crate::value::{Entries, Map, Value};

type Result<'a> = std::result::Result<Value<'a>, Error>;
type Found<'a> = std::result::Result<Option<Value<'a>>, Error>;

/// The first function that is for these arguments.
pub(super) fn apply<'a>(functions: &[Run], arguments: &[Value<'a>]) -> Result<'a> {
    for function in functions {
        match function(arguments) {
            Err(Error::NoOverload) => (),
            result => return result,
        }
    }
    Err(Error::NoOverload)
}

/// A field by its name, if it is there.
pub(super) fn field<'a>(within: &Value<'a>, name: &str) -> Found<'a> {
    match within {
        Value::Map(map) => map.field(name),
        Value::Struct(record) => Ok(record
            .fields
            .iter()
            .find(|(known, _)| **known == *name)
            .map(|(_, value)| value.clone())),
        Value::List(_) => Err(Error::text("unsupported index type 'string' in list")),
        _ => Ok(None),
    }
}

/// What stands at an index or a key, if anything does.
pub(super) fn element<'a>(within: &Value<'a>, at: &Value<'a>) -> Found<'a> {
    match within {
        Value::Map(map) => Ok(map.get(at)?.or_else(|| map.for_missing_key())),
        Value::List(list) => {
            let index = match at {
                Value::Int(index) => usize::try_from(*index).ok(),
                Value::Uint(index) => usize::try_from(*index).ok(),
                Value::Double(index) if index.fract() == 0.0 => {
                    (*index >= 0.0).then_some(*index as usize)
                }
                Value::Double(_) => {
                    return Err(Error::new(format!("unsupported index value {at} in list")));
                }
                _ => {
                    let given = at.type_of();
                    return Err(Error::new(format!(
                        "unsupported index type '{}' in list",
                        given.runtime_name()
                    )));
                }
            };
            index.and_then(|index| list.get(index)).transpose()
        }
        Value::Struct(_) => at.as_str().map_or(Ok(None), |name| field(within, name)),
        _ => Err(Error::NoOverload),
    }
}

/// A list of elements, without those optional ones that have no value.
pub(super) fn list<'a>(values: Vec<Value<'a>>, optional: &[bool]) -> Result<'a> {
    if !optional.contains(&true) {
        return Ok(Value::list(values));
    }
    let mut there = Vec::with_capacity(values.len());
    for (value, optional) in values.into_iter().zip(optional) {
        match value {
            value if !optional => there.push(value),
            Value::Optional(value) => there.extend(value.as_deref().cloned()),
            value => {
                let text = format!(
                    "cannot initialize optional list element from non-optional value {value}"
                );
                return Err(Error::new(text));
            }
        }
    }
    Ok(Value::list(there))
}

/// A map of keys and values by turns.
pub(super) fn map<'a>(values: Vec<Value<'a>>, optional: &[bool]) -> Result<'a> {
    let mut entries = Entries::default();
    let mut values = values.into_iter();
    for optional in optional {
        let (Some(key), Some(mut value)) = (values.next(), values.next()) else {
            break;
        };
        if *optional {
            value = match value {
                Value::Optional(Some(value)) => Value::clone(&value),
                Value::Optional(None) => {
                    entries.remove(&key);
                    continue;
                }
                value => {
                    let text = format!(
                        "cannot initialize optional entry '{key}' from non-optional value {value}"
                    );
                    return Err(Error::new(text));
                }
            };
        }
        let shown = key.clone();
        if !entries.insert(key, value)? {
            return Err(Error::new(format!("Failed with repeated key: {shown}")));
        }
    }
    Ok(Value::Map(Map::Made(Arc::new(entries))))
}
