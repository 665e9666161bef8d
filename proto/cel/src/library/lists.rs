//! Functions on lists: Kubernetes' own, and those of CEL's list library but for sorting.

use std::cmp::Ordering;

use super::Row;
use super::operators::add;
use crate::error::Error;
use crate::value::time::Duration;
use crate::value::{List, Value, compare, equal};

/// The overloads of a function on lists whose elements have an order.
macro_rules! ordered {
    ($start:literal, $end:literal, $result:tt) => {
        &[
            (ordered!(id $start "int" $end $result), ordered!(of "int" $result)),
            (ordered!(id $start "uint" $end $result), ordered!(of "uint" $result)),
            (ordered!(id $start "double" $end $result), ordered!(of "double" $result)),
            (ordered!(id $start "bool" $end $result), ordered!(of "bool" $result)),
            (ordered!(id $start "duration" $end $result), ordered!(of "duration" $result)),
            (ordered!(id $start "timestamp" $end $result), ordered!(of "timestamp" $result)),
            (ordered!(id $start "string" $end $result), ordered!(of "string" $result)),
            (ordered!(id $start "bytes" $end $result), ordered!(of "bytes" $result)),
        ]
    };
    (id $start:literal $type:literal $end:literal same) => {
        concat!($start, $type, $end, $type)
    };
    (id $start:literal $type:literal $end:literal $result:tt) => {
        concat!($start, $type, $end)
    };
    (of $type:literal same) => {
        concat!(".list(", $type, ") -> ", $type)
    };
    (of $type:literal $result:tt) => {
        concat!(".list(", $type, ") -> ", $result)
    };
}

pub(super) const TABLE: &[Row] = &[
    (
        "isSorted",
        is_sorted,
        ordered!("list_", "_is_sorted_bool", "bool"),
    ),
    (
        "sum",
        sum,
        &[
            ("list_int_sum_int", ".list(int) -> int"),
            ("list_uint_sum_uint", ".list(uint) -> uint"),
            ("list_double_sum_double", ".list(double) -> double"),
            ("list_duration_sum_duration", ".list(duration) -> duration"),
        ],
    ),
    (
        "max",
        |it| extreme(it, "max", Ordering::Less),
        ordered!("list_", "_max_", same),
    ),
    (
        "min",
        |it| extreme(it, "min", Ordering::Greater),
        ordered!("list_", "_min_", same),
    ),
    (
        "indexOf",
        |it| find(it, |indices| indices.next()),
        &[("list_a_index_of_int", ".list(A) A -> int")],
    ),
    (
        "lastIndexOf",
        |it| find(it, |indices| indices.last()),
        &[("list_a_last_index_of_int", ".list(A) A -> int")],
    ),
    (
        "slice",
        slice,
        &[("list_slice", ".list(T) int int -> list(T)")],
    ),
    (
        "flatten",
        flatten,
        &[
            ("list_flatten", ".list(list(T)) -> list(T)"),
            ("list_flatten_int", ".list(dyn) int -> list(dyn)"),
        ],
    ),
    ("lists.range", range, &[("lists_range", "int -> list(int)")]),
    (
        "reverse",
        reverse,
        &[("list_reverse", ".list(T) -> list(T)")],
    ),
    (
        "distinct",
        distinct,
        &[("list_distinct", ".list(T) -> list(T)")],
    ),
];

type Result<'a> = std::result::Result<Value<'a>, Error>;

/// The longest list that `lists.range` makes. Upstream has no limit but its memory.
const MAX_RANGE_LENGTH: i64 = 1_000_000;

pub(super) fn items<'a>(value: &Value<'a>) -> std::result::Result<Vec<Value<'a>>, Error> {
    match value {
        Value::List(list) => list.iter().collect(),
        _ => Err(Error::NoOverload),
    }
}

fn is_sorted<'a>(it: &[Value<'a>]) -> Result<'a> {
    for pair in items(&it[0])?.windows(2) {
        if compare(&pair[0], &pair[1])?.is_gt() {
            return Ok(Value::Bool(false));
        }
    }
    Ok(Value::Bool(true))
}

fn sum<'a>(it: &[Value<'a>]) -> Result<'a> {
    let items = items(&it[0])?;
    let start = match items.first() {
        None | Some(Value::Int(_)) => Value::Int(0),
        Some(Value::Uint(_)) => Value::Uint(0),
        Some(Value::Double(_)) => Value::Double(0.0),
        Some(Value::Duration(_)) => Value::Duration(Duration(0)),
        _ => return Err(Error::NoOverload),
    };
    items
        .into_iter()
        .try_fold(start, |sum, item| add(&[sum, item]))
}

/// The first element of which none is further in the wanted direction.
fn extreme<'a>(it: &[Value<'a>], name: &str, replace: Ordering) -> Result<'a> {
    let mut best: Option<Value<'a>> = None;
    for item in items(&it[0])? {
        match &best {
            Some(known) if compare(known, &item)? != replace => (),
            _ => best = Some(item),
        }
    }
    best.ok_or_else(|| Error::new(format!("{name} called on empty list")))
}

type Indices<'p> = &'p mut dyn Iterator<Item = usize>;

fn find<'a>(it: &[Value<'a>], pick: fn(Indices<'_>) -> Option<usize>) -> Result<'a> {
    let items = items(&it[0])?;
    let mut indices = items
        .iter()
        .enumerate()
        .filter(|(_, item)| equal(item, &it[1]))
        .map(|(at, _)| at);
    Ok(Value::Int(pick(&mut indices).map_or(-1, |at| at as i64)))
}

fn slice<'a>(it: &[Value<'a>]) -> Result<'a> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = it else {
        return Err(Error::NoOverload);
    };
    let wrong = |why: &str| Err(Error::new(format!("cannot slice({start}, {end}), {why}")));
    if *start < 0 || *end < 0 {
        return wrong("negative indexes not supported");
    }
    if start > end {
        return wrong("start index must be less than or equal to end index");
    }
    if *end > list.len() as i64 {
        return wrong(&format!("list is length {}", list.len()));
    }
    let part = (*start as usize..*end as usize).filter_map(|index| list.get(index));
    Ok(Value::list(part.collect::<std::result::Result<_, _>>()?))
}

fn flatten<'a>(it: &[Value<'a>]) -> Result<'a> {
    let Value::List(list) = &it[0] else {
        return Err(Error::NoOverload);
    };
    let depth = match it.get(1) {
        None => 1,
        Some(Value::Int(depth)) => {
            usize::try_from(*depth).map_err(|_| Error::text("level must be non-negative"))?
        }
        Some(_) => return Err(Error::NoOverload),
    };
    let mut flat = Vec::new();
    flatten_into(&mut flat, list, depth)?;
    Ok(Value::list(flat))
}

fn flatten_into<'a>(
    flat: &mut Vec<Value<'a>>,
    list: &List<'a>,
    depth: usize,
) -> std::result::Result<(), Error> {
    for item in list.iter() {
        match item? {
            Value::List(inner) if depth > 0 => flatten_into(flat, &inner, depth - 1)?,
            item => flat.push(item),
        }
    }
    Ok(())
}

fn range<'a>(it: &[Value<'a>]) -> Result<'a> {
    match it[0] {
        Value::Int(count) if count > MAX_RANGE_LENGTH => Err(Error::new(format!(
            "lists.range({count}) is longer than {MAX_RANGE_LENGTH}"
        ))),
        Value::Int(count) => Ok(Value::list((0..count).map(Value::Int).collect())),
        _ => Err(Error::NoOverload),
    }
}

fn reverse<'a>(it: &[Value<'a>]) -> Result<'a> {
    let mut items = items(&it[0])?;
    items.reverse();
    Ok(Value::list(items))
}

fn distinct<'a>(it: &[Value<'a>]) -> Result<'a> {
    let mut distinct: Vec<Value<'a>> = Vec::new();
    for item in items(&it[0])? {
        if !distinct.iter().any(|known| equal(known, &item)) {
            distinct.push(item);
        }
    }
    Ok(Value::list(distinct))
}
