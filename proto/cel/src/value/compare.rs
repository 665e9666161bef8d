//! Which values are equal, and which comes first.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

use super::{Key, List, Map, Value};
use crate::error::Error;
use crate::schema::ListKind;

/// Equality as CEL has it: numbers are equal whatever their types, and values of other different
/// types are not.
pub fn equal(one: &Value<'_>, other: &Value<'_>) -> bool {
    match (one, other) {
        (Value::Null, Value::Null) => true,
        (Value::Bool(one), Value::Bool(other)) => one == other,
        (Value::String(one), Value::String(other)) => **one == **other,
        (Value::Bytes(one), Value::Bytes(other)) => one == other,
        (Value::List(one), Value::List(other)) => lists(one, other),
        (Value::Map(one), Value::Map(other)) => maps(one, other),
        (Value::Optional(one), Value::Optional(other)) => match (one, other) {
            (Some(one), Some(other)) => equal(one, other),
            (one, other) => one.is_none() && other.is_none(),
        },
        (Value::Type(one), Value::Type(other)) => one.runtime_name() == other.runtime_name(),
        (Value::Struct(one), Value::Struct(other)) => {
            let same = |(name, value): &(std::sync::Arc<str>, Value<'_>)| {
                other
                    .fields
                    .iter()
                    .any(|(other, found)| name == other && equal(value, found))
            };
            one.name == other.name
                && one.fields.len() == other.fields.len()
                && one.fields.iter().all(same)
        }
        (Value::Quantity(one), Value::Quantity(other)) => one == other,
        (Value::Url(one), Value::Url(other)) => one == other,
        (Value::Ip(one), Value::Ip(other)) => one == other,
        (Value::Cidr(one), Value::Cidr(other)) => one == other,
        (Value::Semver(one), Value::Semver(other)) => one.compare(other) == Ordering::Equal,
        (Value::Format(one), Value::Format(other)) => one.name == other.name,
        (Value::Duration(one), Value::Duration(other)) => one == other,
        (Value::Timestamp(one), Value::Timestamp(other)) => one == other,
        _ => numbers(one, other) == Some(Some(Ordering::Equal)),
    }
}

impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        equal(self, other)
    }
}

fn lists(one: &List<'_>, other: &List<'_>) -> bool {
    if one.len() != other.len() {
        return false;
    }
    if let List::Json(_, schema) = one {
        match &schema.kind {
            ListKind::Atomic => (),
            ListKind::Set => {
                let keys = |list: &List<'_>| {
                    list.iter()
                        .map(|item| Key::of(&item.ok()?))
                        .collect::<Option<HashSet<_>>>()
                };
                if let (Some(one), Some(other)) = (keys(one), keys(other)) {
                    return one == other;
                }
            }
            ListKind::Map(names) => return by_keys(one, other, names),
        }
    }
    one.iter()
        .zip(other.iter())
        .all(|pair| matches!(pair, (Ok(one), Ok(other)) if equal(&one, &other)))
}

fn by_keys(one: &List<'_>, other: &List<'_>, names: &[Box<str>]) -> bool {
    let mut found = HashMap::new();
    for item in one.iter().flatten() {
        found.insert(identity(&item, names), item);
    }
    other.iter().all(|item| {
        item.is_ok_and(|item| {
            found
                .remove(&identity(&item, names))
                .is_some_and(|same| equal(&same, &item))
        })
    })
}

/// The values of the fields that tell an element of a list from the others.
pub(crate) fn identity(item: &Value<'_>, names: &[Box<str>]) -> Vec<Option<Key>> {
    let key = |name: &str| match item {
        Value::Map(map) => Key::of(&map.field(name).ok()??),
        _ => None,
    };
    names.iter().map(|name| key(name)).collect()
}

fn maps(one: &Map<'_>, other: &Map<'_>) -> bool {
    if let (Map::Object(one, first), Map::Object(other, second)) = (one, other)
        && std::ptr::eq(*first, *second)
        && std::ptr::eq(*one, *other)
    {
        return true;
    }
    one.len() == other.len()
        && one
            .keys()
            .iter()
            .all(|key| match (one.get(key), other.get(key)) {
                (Ok(Some(one)), Ok(Some(other))) => equal(&one, &other),
                (Ok(None), Ok(None)) => true,
                _ => false,
            })
}

/// Which of two values comes first.
///
/// # Errors
/// They have no order, or not with each other.
pub fn compare(one: &Value<'_>, other: &Value<'_>) -> Result<Ordering, Error> {
    Ok(match (one, other) {
        (Value::Bool(one), Value::Bool(other)) => one.cmp(other),
        (Value::String(one), Value::String(other)) => (**one).cmp(&**other),
        (Value::Bytes(one), Value::Bytes(other)) => one.cmp(other),
        (Value::Duration(one), Value::Duration(other)) => one.cmp(other),
        (Value::Timestamp(one), Value::Timestamp(other)) => one.cmp(other),
        _ => numbers(one, other)
            .ok_or(Error::NoOverload)?
            .ok_or(Error::text("NaN values cannot be ordered"))?,
    })
}

/// None where one is no number; an inner none where one is not a number by name.
fn numbers(one: &Value<'_>, other: &Value<'_>) -> Option<Option<Ordering>> {
    let whole = |value: &Value<'_>| match value {
        Value::Int(value) => Some(i128::from(*value)),
        Value::Uint(value) => Some(i128::from(*value)),
        _ => None,
    };
    let with = |double: f64, whole: i128| double.partial_cmp(&(whole as f64));
    match (one, other) {
        (Value::Double(one), Value::Double(other)) => Some(one.partial_cmp(other)),
        (Value::Double(double), other) => Some(with(*double, whole(other)?)),
        (one, Value::Double(double)) => Some(with(*double, whole(one)?).map(Ordering::reverse)),
        _ => Some(Some(whole(one)?.cmp(&whole(other)?))),
    }
}
