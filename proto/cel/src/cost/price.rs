//! What a call costs when it runs: found once for each call of a program, applied to the arguments
//! that it gets.

use super::{AUTHORIZATION, CHARACTER, LIST, PATTERN};
use crate::value::{List, Map, Value};

/// How to count a call.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Price {
    Fixed(u64),
    /// Each character of the first argument, so many times.
    Text(f64),
    /// Each character of the result, twice.
    Joined,
    /// Everything in the first argument.
    Elements,
    /// The size of the second argument.
    Within,
    /// The smaller of two arguments.
    Smaller,
    /// Both arguments.
    Both,
    /// Each of the first with each of the second.
    Product,
    /// The first against a pattern: the second.
    Pattern,
    /// The second against the first, a named format.
    Format,
    Selector,
    Network {
        /// Whether the other network or address is text that is read first.
        text: bool,
        whole: bool,
    },
    /// Each element of a set with each of another, so many times.
    Sets(f64),
    /// A new list as long as the result.
    NewList,
    Flatten,
    /// Each element of a list with each other; the list is this argument.
    Pairs(usize),
}

impl Price {
    /// The price of a function; `overload` is the one that is called, where that is known.
    pub fn of(function: &str, overload: Option<&str>) -> Self {
        let overload = overload.unwrap_or_default();
        match overload {
            "list_sets_contains_list" | "list_sets_intersects_list" => return Self::Sets(1.0),
            "list_sets_equivalent_list" => return Self::Sets(2.0),
            "list_slice" | "lists_range" | "list_reverse" => return Self::NewList,
            "list_flatten" | "list_flatten_int" => return Self::Flatten,
            "list_distinct" => return Self::Pairs(0),
            _ if overload.ends_with("_sort") => return Self::Pairs(0),
            _ if overload.ends_with("_sortByAssociatedKeys") => return Self::Pairs(1),
            _ => (),
        }
        match function {
            "check" => Self::Fixed(AUTHORIZATION),
            "fieldSelector" | "labelSelector" => Self::Selector,
            "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => Self::Elements,
            "url"
            | "lowerAscii"
            | "upperAscii"
            | "substring"
            | "trim"
            | "jsonpatch.escapeKey"
            | "cidr"
            | "isIP"
            | "isCIDR"
            | "quantity"
            | "isQuantity"
            | "semver"
            | "isSemver" => Self::Text(1.0),
            "ip" if overload != "cidr_ip" => Self::Text(1.0),
            "replace" | "split" | "ip.isCanonical" => Self::Text(2.0),
            "join" => Self::Joined,
            "find" | "findAll" => Self::Pattern,
            "containsIP" => Self::Network {
                text: overload == "cidr_contains_ip_string",
                whole: false,
            },
            "containsCIDR" => Self::Network {
                text: overload == "cidr_contains_cidr_string",
                whole: true,
            },
            "validate" => Self::Format,
            _ => Self::of_overload(overload),
        }
    }

    fn of_overload(overload: &str) -> Self {
        const ORDERS: [&str; 4] = ["less", "less_equals", "greater", "greater_equals"];
        match overload {
            "starts_with_string" | "ends_with_string" | "string_to_bytes" | "bytes_to_string"
            | "strings_quote" | "string_format" => Self::Text(1.0),
            "in_list" => Self::Within,
            "equals" | "not_equals" => Self::Smaller,
            "add_string" | "add_bytes" => Self::Both,
            "matches_string" => Self::Pattern,
            "contains_string" => Self::Product,
            _ => {
                let order = overload
                    .strip_suffix("_string")
                    .or_else(|| overload.strip_suffix("_bytes"));
                if order.is_some_and(|order| ORDERS.contains(&order)) {
                    Self::Smaller
                } else {
                    Self::Fixed(1)
                }
            }
        }
    }

    /// Whether it cannot be known before the call was made.
    pub fn needs_result(self) -> bool {
        matches!(self, Self::Joined | Self::NewList)
    }

    pub fn apply(self, arguments: &[Value<'_>], result: &Value<'_>) -> u64 {
        let size = |at: usize| arguments.get(at).map_or(1, size);
        let times = |size: u64, factor: f64| (size as f64 * factor).ceil() as u64;
        match self {
            Self::Fixed(cost) => cost,
            Self::Text(factor) => times(size(0), factor * CHARACTER),
            Self::Joined => times(self::size(result), 2.0 * CHARACTER),
            Self::Elements => traversal(&arguments[0]),
            Self::Within => size(1),
            Self::Smaller if is_of_library(&arguments[0]) => 1,
            Self::Smaller => times(size(0).min(size(1)), CHARACTER),
            Self::Both => times(size(0) + size(1), CHARACTER),
            Self::Product => times(size(0), CHARACTER) * times(size(1), CHARACTER),
            Self::Pattern => times(1 + size(0), CHARACTER) * times(size(1), PATTERN),
            Self::Format => {
                let pattern = if let Value::Format(format) = &arguments[0] {
                    format.length as u64
                } else {
                    1
                };
                times(1 + size(1), CHARACTER) * times(pattern, PATTERN)
            }
            Self::Selector => {
                let length = size(1);
                LIST + times(length, CHARACTER) + times(times(length, 0.5), 50.0)
            }
            Self::Network { text, whole } => {
                let own = size(0);
                let whole = if whole { times(own, CHARACTER) + 1 } else { 0 };
                times(own + own, CHARACTER)
                    + whole
                    + if text { times(size(1), CHARACTER) } else { 0 }
            }
            Self::Sets(factor) => 1 + (size(0).saturating_mul(size(1)) as f64 * factor) as u64,
            Self::NewList => self::size(result) + 1 + LIST,
            Self::Flatten => {
                let depth = if let Some(Value::Int(depth)) = arguments.get(1) {
                    *depth as f64
                } else {
                    1.0
                };
                (size(0) as f64 * depth) as u64 + 1 + LIST
            }
            Self::Pairs(at) => {
                let text = match &arguments[at] {
                    Value::List(list) => {
                        matches!(list.get(0), Some(Ok(Value::String(_) | Value::Bytes(_))))
                    }
                    _ => false,
                };
                let pairs = size(at).saturating_mul(size(at));
                (pairs as f64 * if text { 2.0 + CHARACTER } else { 2.0 }) as u64 + 1 + LIST
            }
        }
    }
}

fn size(value: &Value<'_>) -> u64 {
    match value {
        Value::Optional(Some(value)) => size(value),
        value => value.size().map_or(1, |size| size as u64),
    }
}

fn is_of_library(value: &Value<'_>) -> bool {
    use Value as V;
    matches!(
        value,
        V::Quantity(_)
            | V::Ip(_)
            | V::Cidr(_)
            | V::Format(_)
            | V::Url(_)
            | V::Semver(_)
            | V::Authorizer(_)
    )
}

/// What it costs to look at everything in a value once.
fn traversal(value: &Value<'_>) -> u64 {
    match value {
        Value::String(text) => (text.len() as f64 * CHARACTER) as u64,
        Value::Bytes(bytes) => (bytes.len() as f64 * CHARACTER) as u64,
        Value::List(List::Made(items)) => items.iter().map(traversal).sum(),
        Value::List(list) => list.iter().flatten().map(|item| traversal(&item)).sum(),
        Value::Map(Map::Made(entries)) => entries
            .iter()
            .map(|(key, value)| traversal(key) + traversal(value))
            .sum(),
        Value::Map(map) => {
            let entry = |key: &Value<'_>| {
                traversal(key)
                    + map
                        .get(key)
                        .ok()
                        .flatten()
                        .map_or(0, |value| traversal(&value))
            };
            map.keys().iter().map(entry).sum()
        }
        _ => 1,
    }
}
