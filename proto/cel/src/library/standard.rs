//! CEL's own functions: sizes, conversions, tests of text.

use std::sync::Arc;

use super::{Row, regex, text};
use crate::error::Error;
use crate::types::Type;
use crate::value::{Entries, Map, Value, convert};

pub(super) const TABLE: &[Row] = &[
    (
        "size",
        size,
        &[
            ("size_bytes", "bytes -> int"),
            ("bytes_size", ".bytes -> int"),
            ("size_list", "list(A) -> int"),
            ("list_size", ".list(A) -> int"),
            ("size_map", "map(A,B) -> int"),
            ("map_size", ".map(A,B) -> int"),
            ("size_string", "string -> int"),
            ("string_size", ".string -> int"),
        ],
    ),
    (
        "type",
        |it| Ok(Value::Type(Arc::new(it[0].type_of()))),
        &[("type", "A -> type(A)")],
    ),
    ("dyn", |it| Ok(it[0].clone()), &[("to_dyn", "A -> dyn")]),
    (
        "bool",
        |it| convert(&it[0], &Type::Bool),
        &[
            ("bool_to_bool", "bool -> bool"),
            ("string_to_bool", "string -> bool"),
        ],
    ),
    (
        "bytes",
        |it| convert(&it[0], &Type::Bytes),
        &[
            ("bytes_to_bytes", "bytes -> bytes"),
            ("string_to_bytes", "string -> bytes"),
        ],
    ),
    (
        "double",
        |it| convert(&it[0], &Type::Double),
        &[
            ("double_to_double", "double -> double"),
            ("int64_to_double", "int -> double"),
            ("string_to_double", "string -> double"),
            ("uint64_to_double", "uint -> double"),
        ],
    ),
    (
        "duration",
        |it| convert(&it[0], &Type::Duration),
        &[
            ("duration_to_duration", "duration -> duration"),
            ("int64_to_duration", "int -> duration"),
            ("string_to_duration", "string -> duration"),
        ],
    ),
    (
        "int",
        |it| convert(&it[0], &Type::Int),
        &[
            ("int64_to_int64", "int -> int"),
            ("double_to_int64", "double -> int"),
            ("duration_to_int64", "duration -> int"),
            ("string_to_int64", "string -> int"),
            ("timestamp_to_int64", "timestamp -> int"),
            ("uint64_to_int64", "uint -> int"),
        ],
    ),
    (
        "string",
        |it| convert(&it[0], &Type::String),
        &[
            ("string_to_string", "string -> string"),
            ("bool_to_string", "bool -> string"),
            ("bytes_to_string", "bytes -> string"),
            ("double_to_string", "double -> string"),
            ("duration_to_string", "duration -> string"),
            ("int64_to_string", "int -> string"),
            ("timestamp_to_string", "timestamp -> string"),
            ("uint64_to_string", "uint -> string"),
            ("ip_to_string", "net.IP -> string"),
            ("cidr_to_string", "net.CIDR -> string"),
        ],
    ),
    (
        "timestamp",
        |it| convert(&it[0], &Type::Timestamp),
        &[
            ("timestamp_to_timestamp", "timestamp -> timestamp"),
            ("int64_to_timestamp", "int -> timestamp"),
            ("string_to_timestamp", "string -> timestamp"),
        ],
    ),
    (
        "uint",
        |it| convert(&it[0], &Type::Uint),
        &[
            ("uint64_to_uint64", "uint -> uint"),
            ("double_to_uint64", "double -> uint"),
            ("int64_to_uint64", "int -> uint"),
            ("string_to_uint64", "string -> uint"),
        ],
    ),
    (
        "contains",
        |it| tested(it, |text, part| text.contains(part)),
        &[("contains_string", ".string string -> bool")],
    ),
    (
        "endsWith",
        |it| tested(it, |text, part| text.ends_with(part)),
        &[("ends_with_string", ".string string -> bool")],
    ),
    (
        "startsWith",
        |it| tested(it, |text, part| text.starts_with(part)),
        &[("starts_with_string", ".string string -> bool")],
    ),
    (
        "matches",
        matches,
        &[
            ("matches", "string string -> bool"),
            ("matches_string", ".string string -> bool"),
        ],
    ),
    (
        "cel.@mapInsert",
        insert,
        &[
            ("@mapInsert_map_key_value", "map(K,V) K V -> map(K,V)"),
            ("@mapInsert_map_map", "map(K,V) map(K,V) -> map(K,V)"),
        ],
    ),
];

/// The functions that make a value of a type from another: called with a constant, they are
/// constants too.
pub(crate) const CONVERSIONS: [&str; 9] = [
    "bool",
    "bytes",
    "double",
    "duration",
    "dyn",
    "int",
    "string",
    "timestamp",
    "uint",
];

type Result<'a> = std::result::Result<Value<'a>, Error>;

fn size<'a>(it: &[Value<'a>]) -> Result<'a> {
    match &it[0] {
        Value::Ip(_) | Value::Cidr(_) => Err(Error::NoOverload),
        value => value
            .size()
            .map(|size| Value::Int(size as i64))
            .ok_or(Error::NoOverload),
    }
}

fn tested<'a>(it: &[Value<'a>], holds: fn(&str, &str) -> bool) -> Result<'a> {
    Ok(Value::Bool(holds(text(&it[0])?, text(&it[1])?)))
}

fn matches<'a>(it: &[Value<'a>]) -> Result<'a> {
    let pattern = regex::compile(text(&it[1])?).map_err(Error::new)?;
    Ok(Value::Bool(pattern.is_match(text(&it[0])?)))
}

/// The map with more entries, each under a key that it did not have.
fn insert<'a>(it: &[Value<'a>]) -> Result<'a> {
    let [Value::Map(map), rest @ ..] = it else {
        return Err(Error::NoOverload);
    };
    let mut entries = match map {
        Map::Made(entries) => Entries::clone(entries),
        map => {
            let mut entries = Entries::default();
            for key in map.keys() {
                let value = map.get(&key)?.unwrap_or(Value::Null);
                entries.insert(key, value)?;
            }
            entries
        }
    };
    insert_into(&mut entries, rest)?;
    Ok(Value::Map(Map::Made(Arc::new(entries))))
}

/// Puts in a key and its value, or all entries of a map.
pub(crate) fn insert_into<'a>(
    entries: &mut Entries<'a>,
    new: &[Value<'a>],
) -> std::result::Result<(), Error> {
    let more: Vec<(Value<'a>, Value<'a>)> = match new {
        [key, value] => vec![(key.clone(), value.clone())],
        [Value::Map(map)] => {
            let entry = |key: Value<'a>| Ok((key.clone(), map.get(&key)?.unwrap_or(Value::Null)));
            map.keys()
                .into_iter()
                .map(entry)
                .collect::<std::result::Result<_, Error>>()?
        }
        _ => return Err(Error::NoOverload),
    };
    for (key, value) in more {
        let shown = key.clone();
        if !entries.insert(key, value)? {
            return Err(Error::new(format!(
                "insert failed: key {shown} already exists"
            )));
        }
    }
    Ok(())
}
