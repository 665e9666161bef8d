//! Values that may not be there.

use super::Row;
use crate::error::Error;
use crate::value::{List, Value};

pub(super) const TABLE: &[Row] = &[
    (
        "optional.of",
        |it| Ok(Value::some(it[0].clone())),
        &[("optional_of", "V -> optional(V)")],
    ),
    (
        "optional.ofNonZeroValue",
        non_zero,
        &[("optional_ofNonZeroValue", "V -> optional(V)")],
    ),
    (
        "optional.none",
        |_| Ok(Value::Optional(None)),
        &[("optional_none", " -> optional(V)")],
    ),
    ("value", value, &[("optional_value", ".optional(V) -> V")]),
    (
        "hasValue",
        |it| Ok(Value::Bool(optional(&it[0])?.is_some())),
        &[("optional_hasValue", ".optional(V) -> bool")],
    ),
    // These two look at their argument only where there is no value: the evaluator does it.
    (
        "or",
        |_| Err(Error::NoOverload),
        &[(
            "optional_or_optional",
            ".optional(V) optional(V) -> optional(V)",
        )],
    ),
    (
        "orValue",
        |_| Err(Error::NoOverload),
        &[("optional_orValue_value", ".optional(V) V -> V")],
    ),
    (
        "_?._",
        |_| Err(Error::NoOverload),
        &[("select_optional_field", "dyn string -> optional(V)")],
    ),
    (
        "first",
        |it| end(it, |list| list.get(0)),
        &[("list_first", ".list(V) -> optional(V)")],
    ),
    (
        "last",
        |it| {
            end(it, |list| {
                list.len().checked_sub(1).and_then(|last| list.get(last))
            })
        },
        &[("list_last", ".list(V) -> optional(V)")],
    ),
    (
        "optional.unwrap",
        unwrap,
        &[("optional_unwrap", "list(optional(V)) -> list(V)")],
    ),
    (
        "unwrapOpt",
        unwrap,
        &[("optional_unwrapOpt", ".list(optional(V)) -> list(V)")],
    ),
];

type Result<'a> = std::result::Result<Value<'a>, Error>;

fn optional<'v, 'a>(value: &'v Value<'a>) -> std::result::Result<Option<&'v Value<'a>>, Error> {
    match value {
        Value::Optional(value) => Ok(value.as_deref()),
        _ => Err(Error::NoOverload),
    }
}

fn non_zero<'a>(it: &[Value<'a>]) -> Result<'a> {
    Ok(if it[0].is_zero() {
        Value::Optional(None)
    } else {
        Value::some(it[0].clone())
    })
}

fn value<'a>(it: &[Value<'a>]) -> Result<'a> {
    optional(&it[0])?
        .cloned()
        .ok_or(Error::text("optional.none() dereference"))
}

fn end<'a>(it: &[Value<'a>], pick: fn(&List<'a>) -> Option<Result<'a>>) -> Result<'a> {
    let Value::List(list) = &it[0] else {
        return Err(Error::NoOverload);
    };
    Ok(pick(list)
        .transpose()?
        .map_or(Value::Optional(None), Value::some))
}

fn unwrap<'a>(it: &[Value<'a>]) -> Result<'a> {
    let Value::List(list) = &it[0] else {
        return Err(Error::NoOverload);
    };
    let mut there = Vec::new();
    for item in list.iter() {
        let item = item?;
        let Value::Optional(value) = &item else {
            return Err(Error::new(format!("value {item} is not optional")));
        };
        there.extend(value.as_deref().cloned());
    }
    Ok(Value::list(there))
}
