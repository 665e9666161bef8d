//! Functions of versions.

use std::cmp::Ordering;

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;
use crate::value::semver::Semver;

pub(super) const TABLE: &[Row] = &[
    (
        "semver",
        |it| read(it).map(|version| Value::Semver(version.into())),
        &[
            ("string_to_semver", "string -> kubernetes.Semver"),
            ("string_bool_to_semver", "string bool -> kubernetes.Semver"),
        ],
    ),
    (
        "isSemver",
        |it| match read(it) {
            Err(Error::NoOverload) => Err(Error::NoOverload),
            version => Ok(Value::Bool(version.is_ok())),
        },
        &[
            ("is_semver_string", "string -> bool"),
            ("is_semver_string_bool", "string bool -> bool"),
        ],
    ),
    (
        "isGreaterThan",
        |it| ordered(it, |order| Value::Bool(order.is_gt())),
        &[(
            "semver_is_greater_than",
            ".kubernetes.Semver kubernetes.Semver -> bool",
        )],
    ),
    (
        "isLessThan",
        |it| ordered(it, |order| Value::Bool(order.is_lt())),
        &[(
            "semver_is_less_than",
            ".kubernetes.Semver kubernetes.Semver -> bool",
        )],
    ),
    (
        "compareTo",
        |it| ordered(it, |order| Value::Int(order as i64)),
        &[(
            "semver_compare_to",
            ".kubernetes.Semver kubernetes.Semver -> int",
        )],
    ),
    (
        "major",
        |it| part(it, 0),
        &[("semver_major", ".kubernetes.Semver -> int")],
    ),
    (
        "minor",
        |it| part(it, 1),
        &[("semver_minor", ".kubernetes.Semver -> int")],
    ),
    (
        "patch",
        |it| part(it, 2),
        &[("semver_patch", ".kubernetes.Semver -> int")],
    ),
];

fn read(it: &[Value<'_>]) -> Result<Semver, Error> {
    let version = text(&it[0])?;
    let read = match it.get(1) {
        None | Some(Value::Bool(false)) => Semver::parse(version),
        Some(Value::Bool(true)) => Semver::parse_loosely(version),
        _ => return Err(Error::NoOverload),
    };
    read.map_err(Error::text)
}

fn ordered<'a>(it: &[Value<'a>], result: fn(Ordering) -> Value<'a>) -> Result<Value<'a>, Error> {
    match it {
        [Value::Semver(one), Value::Semver(other)] => Ok(result(one.compare(other))),
        _ => Err(Error::NoOverload),
    }
}

fn part<'a>(it: &[Value<'a>], part: usize) -> Result<Value<'a>, Error> {
    match &it[0] {
        Value::Semver(version) => Ok(Value::Int(version.numbers[part] as i64)),
        _ => Err(Error::NoOverload),
    }
}
