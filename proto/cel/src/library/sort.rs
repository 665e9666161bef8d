//! Sorting of lists, by their elements or by keys.

use std::cmp::Ordering;

use super::Row;
use super::lists::items;
use crate::error::Error;
use crate::value::{Value, compare};

/// The overloads for each type that has an order.
macro_rules! by_type {
    ($end:literal, $signature:expr, $($type:literal $of:literal)*) => {
        &[$((concat!("list_", $type, $end), concat!($signature, "list(", $of, ") -> list(", by_type!(result $signature, $of), ")"))),*]
    };
    (result ".", $of:literal) => { $of };
    (result $signature:expr, $of:literal) => { "T" };
}

pub(super) const TABLE: &[Row] = &[
    (
        "sort",
        |it| sorted(items(&it[0])?, &items(&it[0])?),
        by_type!(
            "_sort", ".",
            "int" "int" "uint" "uint" "double" "double" "bool" "bool" "google.protobuf.Duration" "duration"
            "google.protobuf.Timestamp" "timestamp" "string" "string" "bytes" "bytes"
        ),
    ),
    (
        "@sortByAssociatedKeys",
        |it| sorted(items(&it[0])?, &items(&it[1])?),
        by_type!(
            "_sortByAssociatedKeys", ".list(T) ",
            "int" "int" "uint" "uint" "double" "double" "bool" "bool" "google.protobuf.Duration" "duration"
            "google.protobuf.Timestamp" "timestamp" "string" "string" "bytes" "bytes"
        ),
    ),
];

fn sorted<'a>(list: Vec<Value<'a>>, keys: &[Value<'a>]) -> Result<Value<'a>, Error> {
    if list.len() != keys.len() {
        return Err(Error::new(format!(
            "@sortByAssociatedKeys() expected a list of the same size as the associated keys list, but got {} and {} \
             elements respectively",
            list.len(),
            keys.len()
        )));
    }
    let Some(first) = keys.first() else {
        return Ok(Value::list(list));
    };
    if compare(first, first) == Err(Error::NoOverload) {
        return Err(Error::text("list elements must be comparable"));
    }
    if keys.iter().any(|key| key.type_of() != first.type_of()) {
        return Err(Error::text("list elements must have the same type"));
    }
    let mut pairs: Vec<(&Value<'a>, Value<'a>)> = keys.iter().zip(list).collect();
    // What has no order, as NaN has none, stays where it is.
    pairs.sort_by(|(one, _), (other, _)| compare(one, other).unwrap_or(Ordering::Equal));
    Ok(Value::list(
        pairs.into_iter().map(|(_, item)| item).collect(),
    ))
}
