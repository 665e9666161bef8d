//! Operators on values: arithmetic, order, membership. `&&`, `||`, `?:`, `==` and `[]` belong to
//! the evaluator.

use std::cmp::Ordering;
use std::sync::Arc;

use super::Row;
use crate::error::Error;
use crate::schema::ListKind;
use crate::value::{List, Map, Value, compare, equal, identity};

pub(super) const TABLE: &[Row] = &[
    ("_?_:_", none, &[("conditional", "bool A A -> A")]),
    ("_&&_", none, &[("logical_and", "bool bool -> bool")]),
    ("_||_", none, &[("logical_or", "bool bool -> bool")]),
    ("_==_", none, &[("equals", "A A -> bool")]),
    ("_!=_", none, &[("not_equals", "A A -> bool")]),
    (
        "@not_strictly_false",
        none,
        &[("not_strictly_false", "bool -> bool")],
    ),
    ("!_", not, &[("logical_not", "bool -> bool")]),
    (
        "_[_]",
        none,
        &[
            ("index_list", "list(A) int -> A"),
            ("index_map", "map(A,B) A -> B"),
            (
                "optional_list_index_int",
                "optional(list(V)) int -> optional(V)",
            ),
            (
                "optional_map_index_value",
                "optional(map(K,V)) K -> optional(V)",
            ),
        ],
    ),
    (
        "_[?_]",
        none,
        &[
            ("list_optindex_optional_int", "list(V) int -> optional(V)"),
            (
                "optional_list_optindex_optional_int",
                "optional(list(V)) int -> optional(V)",
            ),
            ("map_optindex_optional_value", "map(K,V) K -> optional(V)"),
            (
                "optional_map_optindex_optional_value",
                "optional(map(K,V)) K -> optional(V)",
            ),
        ],
    ),
    (
        "_+_",
        add,
        &[
            ("add_bytes", "bytes bytes -> bytes"),
            ("add_double", "double double -> double"),
            ("add_duration_duration", "duration duration -> duration"),
            ("add_duration_timestamp", "duration timestamp -> timestamp"),
            ("add_timestamp_duration", "timestamp duration -> timestamp"),
            ("add_int64", "int int -> int"),
            ("add_list", "list(A) list(A) -> list(A)"),
            ("add_string", "string string -> string"),
            ("add_uint64", "uint uint -> uint"),
        ],
    ),
    (
        "_-_",
        subtract,
        &[
            ("subtract_double", "double double -> double"),
            (
                "subtract_duration_duration",
                "duration duration -> duration",
            ),
            ("subtract_int64", "int int -> int"),
            (
                "subtract_timestamp_duration",
                "timestamp duration -> timestamp",
            ),
            (
                "subtract_timestamp_timestamp",
                "timestamp timestamp -> duration",
            ),
            ("subtract_uint64", "uint uint -> uint"),
        ],
    ),
    (
        "_*_",
        multiply,
        &[
            ("multiply_double", "double double -> double"),
            ("multiply_int64", "int int -> int"),
            ("multiply_uint64", "uint uint -> uint"),
        ],
    ),
    (
        "_/_",
        divide,
        &[
            ("divide_double", "double double -> double"),
            ("divide_int64", "int int -> int"),
            ("divide_uint64", "uint uint -> uint"),
        ],
    ),
    (
        "_%_",
        modulo,
        &[
            ("modulo_int64", "int int -> int"),
            ("modulo_uint64", "uint uint -> uint"),
        ],
    ),
    (
        "-_",
        negate,
        &[
            ("negate_double", "double -> double"),
            ("negate_int64", "int -> int"),
        ],
    ),
    (
        "@in",
        within,
        &[
            ("in_list", "A list(A) -> bool"),
            ("in_map", "A map(A,B) -> bool"),
        ],
    ),
    ("_<_", |it| ordered(it, Ordering::is_lt), LESS),
    ("_<=_", |it| ordered(it, Ordering::is_le), LESS_EQUALS),
    ("_>_", |it| ordered(it, Ordering::is_gt), GREATER),
    ("_>=_", |it| ordered(it, Ordering::is_ge), GREATER_EQUALS),
];

/// The overloads of a comparison, by the start of their names.
macro_rules! comparisons {
    ($name:literal) => {
        &[
            (concat!($name, "_bool"), "bool bool -> bool"),
            (concat!($name, "_int64"), "int int -> bool"),
            (concat!($name, "_int64_double"), "int double -> bool"),
            (concat!($name, "_int64_uint64"), "int uint -> bool"),
            (concat!($name, "_uint64"), "uint uint -> bool"),
            (concat!($name, "_uint64_double"), "uint double -> bool"),
            (concat!($name, "_uint64_int64"), "uint int -> bool"),
            (concat!($name, "_double"), "double double -> bool"),
            (concat!($name, "_double_int64"), "double int -> bool"),
            (concat!($name, "_double_uint64"), "double uint -> bool"),
            (concat!($name, "_string"), "string string -> bool"),
            (concat!($name, "_bytes"), "bytes bytes -> bool"),
            (concat!($name, "_timestamp"), "timestamp timestamp -> bool"),
            (concat!($name, "_duration"), "duration duration -> bool"),
        ]
    };
}

type Overloads = &'static [(&'static str, &'static str)];
const LESS: Overloads = comparisons!("less");
const LESS_EQUALS: Overloads = comparisons!("less_equals");
const GREATER: Overloads = comparisons!("greater");
const GREATER_EQUALS: Overloads = comparisons!("greater_equals");

const INT: Error = Error::text("integer overflow");
const UINT: Error = Error::text("unsigned integer overflow");

type Result<'a> = std::result::Result<Value<'a>, Error>;

/// For operators that the evaluator knows itself.
fn none<'a>(_: &[Value<'a>]) -> Result<'a> {
    Err(Error::NoOverload)
}

fn not<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => Err(Error::NoOverload),
    }
}

fn ordered<'a>(it: &[Value<'a>], holds: fn(Ordering) -> bool) -> Result<'a> {
    compare(&it[0], &it[1]).map(|order| Value::Bool(holds(order)))
}

pub(super) fn add<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Int(one), Value::Int(other)] => one.checked_add(*other).map(Value::Int).ok_or(INT),
        [Value::Uint(one), Value::Uint(other)] => {
            one.checked_add(*other).map(Value::Uint).ok_or(UINT)
        }
        [Value::Double(one), Value::Double(other)] => Ok(Value::Double(one + other)),
        [Value::String(one), Value::String(other)] => Ok(Value::text([&**one, &**other].concat())),
        [Value::Bytes(one), Value::Bytes(other)] => {
            Ok(Value::Bytes([&**one, &**other].concat().into()))
        }
        [Value::Duration(one), Value::Duration(other)] => one.add(*other).map(Value::Duration),
        [Value::Duration(duration), Value::Timestamp(moment)]
        | [Value::Timestamp(moment), Value::Duration(duration)] => {
            moment.add(*duration).map(Value::Timestamp)
        }
        [Value::List(one), Value::List(other)] => join(one, other),
        _ => Err(Error::NoOverload),
    }
}

/// Two lists as one. What a set has already is not put in again, and elements of a list by keys
/// replace those of equal keys.
fn join<'a>(one: &List<'a>, other: &List<'a>) -> Result<'a> {
    let mut joined = one.iter().collect::<std::result::Result<Vec<_>, _>>()?;
    let kind = match one {
        List::Json(_, schema) => &schema.kind,
        List::Made(_) => &ListKind::Atomic,
    };
    for item in other.iter() {
        let item = item?;
        let same = match kind {
            ListKind::Atomic => None,
            ListKind::Set => joined.iter().position(|known| equal(known, &item)),
            ListKind::Map(names) => {
                let wanted = identity(&item, names);
                joined
                    .iter()
                    .position(|known| identity(known, names) == wanted)
            }
        };
        match same {
            Some(at) => joined[at] = item,
            None => joined.push(item),
        }
    }
    Ok(Value::List(List::Made(Arc::new(joined))))
}

fn subtract<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Int(one), Value::Int(other)] => one.checked_sub(*other).map(Value::Int).ok_or(INT),
        [Value::Uint(one), Value::Uint(other)] => {
            one.checked_sub(*other).map(Value::Uint).ok_or(UINT)
        }
        [Value::Double(one), Value::Double(other)] => Ok(Value::Double(one - other)),
        [Value::Duration(one), Value::Duration(other)] => one.subtract(*other).map(Value::Duration),
        [Value::Timestamp(moment), Value::Duration(duration)] => {
            moment.subtract(*duration).map(Value::Timestamp)
        }
        [Value::Timestamp(one), Value::Timestamp(other)] => one.since(*other).map(Value::Duration),
        _ => Err(Error::NoOverload),
    }
}

fn multiply<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Int(one), Value::Int(other)] => one.checked_mul(*other).map(Value::Int).ok_or(INT),
        [Value::Uint(one), Value::Uint(other)] => {
            one.checked_mul(*other).map(Value::Uint).ok_or(UINT)
        }
        [Value::Double(one), Value::Double(other)] => Ok(Value::Double(one * other)),
        _ => Err(Error::NoOverload),
    }
}

fn divide<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(Error::text("division by zero"))
        }
        [Value::Int(one), Value::Int(other)] => one.checked_div(*other).map(Value::Int).ok_or(INT),
        [Value::Uint(one), Value::Uint(other)] => Ok(Value::Uint(one / other)),
        [Value::Double(one), Value::Double(other)] => Ok(Value::Double(one / other)),
        _ => Err(Error::NoOverload),
    }
}

fn modulo<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(Error::text("modulus by zero"))
        }
        [Value::Int(one), Value::Int(other)] => one.checked_rem(*other).map(Value::Int).ok_or(INT),
        [Value::Uint(one), Value::Uint(other)] => Ok(Value::Uint(one % other)),
        _ => Err(Error::NoOverload),
    }
}

fn negate<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [Value::Int(value)] => value.checked_neg().map(Value::Int).ok_or(INT),
        [Value::Double(value)] => Ok(Value::Double(-value)),
        _ => Err(Error::NoOverload),
    }
}

pub(super) fn contains(list: &List<'_>, wanted: &Value<'_>) -> bool {
    list.iter()
        .any(|item| item.is_ok_and(|item| equal(wanted, &item)))
}

fn within<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it {
        [wanted, Value::List(list)] => Ok(Value::Bool(contains(list, wanted))),
        [wanted, Value::Map(map)] => Ok(Value::Bool(match (map, wanted) {
            (Map::Object(..), Value::String(_)) | (Map::Json(..) | Map::Made(_), _) => {
                map.get(wanted)?.is_some()
            }
            _ => false,
        })),
        _ => Err(Error::NoOverload),
    }
}
