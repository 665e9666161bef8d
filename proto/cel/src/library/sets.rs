//! Lists as sets.

use super::Row;
use super::operators::contains;
use crate::error::Error;
use crate::value::{List, Value};

pub(super) const TABLE: &[Row] = &[
    (
        "sets.contains",
        |it| with(it, all_of),
        &[("list_sets_contains_list", "list(T) list(T) -> bool")],
    ),
    (
        "sets.equivalent",
        |it| with(it, |one, other| all_of(one, other) && all_of(other, one)),
        &[("list_sets_equivalent_list", "list(T) list(T) -> bool")],
    ),
    (
        "sets.intersects",
        |it| {
            with(it, |one, other| {
                one.iter().flatten().any(|item| contains(other, &item))
            })
        },
        &[("list_sets_intersects_list", "list(T) list(T) -> bool")],
    ),
];

fn all_of(list: &List<'_>, part: &List<'_>) -> bool {
    part.iter()
        .all(|item| item.is_ok_and(|item| contains(list, &item)))
}

fn with<'a>(it: &[Value<'a>], holds: fn(&List<'a>, &List<'a>) -> bool) -> Result<Value<'a>, Error> {
    match it {
        [Value::List(one), Value::List(other)] => Ok(Value::Bool(holds(one, other))),
        _ => Err(Error::NoOverload),
    }
}
