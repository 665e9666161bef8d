//! Functions on text. Positions count characters.

use std::fmt::Write;

use super::{Row, fits, format_string, text};
use crate::error::Error;
use crate::value::{List, Value};

pub(super) const TABLE: &[Row] = &[
    (
        "charAt",
        char_at,
        &[("string_char_at_int", ".string int -> string")],
    ),
    (
        "indexOf",
        index_of,
        &[
            ("string_index_of_string", ".string string -> int"),
            ("string_index_of_string_int", ".string string int -> int"),
        ],
    ),
    (
        "lastIndexOf",
        last_index_of,
        &[
            ("string_last_index_of_string", ".string string -> int"),
            (
                "string_last_index_of_string_int",
                ".string string int -> int",
            ),
        ],
    ),
    (
        "lowerAscii",
        |it| Ok(Value::text(text(&it[0])?.to_ascii_lowercase())),
        &[("string_lower_ascii", ".string -> string")],
    ),
    (
        "upperAscii",
        |it| Ok(Value::text(text(&it[0])?.to_ascii_uppercase())),
        &[("string_upper_ascii", ".string -> string")],
    ),
    (
        "replace",
        replace,
        &[
            (
                "string_replace_string_string",
                ".string string string -> string",
            ),
            (
                "string_replace_string_string_int",
                ".string string string int -> string",
            ),
        ],
    ),
    (
        "split",
        split,
        &[
            ("string_split_string", ".string string -> list(string)"),
            (
                "string_split_string_int",
                ".string string int -> list(string)",
            ),
        ],
    ),
    (
        "substring",
        substring,
        &[
            ("string_substring_int", ".string int -> string"),
            ("string_substring_int_int", ".string int int -> string"),
        ],
    ),
    (
        "trim",
        |it| Ok(Value::text(text(&it[0])?.trim())),
        &[("string_trim", ".string -> string")],
    ),
    (
        "format",
        format_string::format,
        &[("string_format", ".string list(dyn) -> string")],
    ),
    (
        "strings.quote",
        |it| Ok(Value::text(quote(text(&it[0])?))),
        &[("strings_quote", "string -> string")],
    ),
    (
        "join",
        join,
        &[
            ("list_join", ".list(string) -> string"),
            ("list_join_string", ".list(string) string -> string"),
        ],
    ),
    (
        "jsonpatch.escapeKey",
        escape_key,
        &[("string_jsonpatch_escapeKey_string", "string -> string")],
    ),
];

type Result<'a> = std::result::Result<Value<'a>, Error>;

fn integer(value: &Value<'_>) -> std::result::Result<i64, Error> {
    match value {
        Value::Int(value) => Ok(*value),
        _ => Err(Error::NoOverload),
    }
}

fn out_of_range(index: i64) -> Error {
    Error::new(format!("index out of range: {index}"))
}

/// Where the character of this number begins; the end counts as one.
fn byte_of(text: &str, index: i64) -> Option<usize> {
    let index = usize::try_from(index).ok()?;
    text.char_indices()
        .map(|(at, _)| at)
        .chain([text.len()])
        .nth(index)
}

fn char_at<'a>(it: &[Value<'a>]) -> Result<'a> {
    let (text, index) = (text(&it[0])?, integer(&it[1])?);
    let at = byte_of(text, index).ok_or_else(|| out_of_range(index))?;
    let found = text[at..].chars().next();
    Ok(Value::text(found.map(String::from).unwrap_or_default()))
}

fn position(text: &str, byte: Option<usize>) -> Value<'static> {
    Value::Int(byte.map_or(-1, |byte| text[..byte].chars().count() as i64))
}

fn index_of<'a>(it: &[Value<'a>]) -> Result<'a> {
    let (whole, part) = (text(&it[0])?, text(&it[1])?);
    let from = it.get(2).map_or(Ok(0), integer)?;
    if part.is_empty() {
        return Ok(Value::Int(from));
    }
    if from < 0 {
        return Err(out_of_range(from));
    }
    let Some(start) = byte_of(whole, from) else {
        return Ok(Value::Int(-1));
    };
    Ok(position(
        whole,
        whole[start..].find(part).map(|at| start + at),
    ))
}

fn last_index_of<'a>(it: &[Value<'a>]) -> Result<'a> {
    let (whole, part) = (text(&it[0])?, text(&it[1])?);
    let Some(upto) = it.get(2).map(integer).transpose()? else {
        return Ok(if part.is_empty() {
            Value::Int(whole.chars().count() as i64)
        } else {
            position(whole, whole.rfind(part))
        });
    };
    if part.is_empty() {
        return Ok(Value::Int(upto));
    }
    if upto < 0 {
        return Err(out_of_range(upto));
    }
    let Some(last) = byte_of(whole, upto).filter(|at| *at < whole.len()) else {
        return Ok(Value::Int(-1));
    };
    // The part may begin at that character and reach beyond it.
    let end = whole.floor_char_boundary(last + part.len());
    Ok(position(whole, whole[..end].rfind(part)))
}

/// A count that is negative means all.
fn limit(value: Option<&Value<'_>>) -> std::result::Result<Option<usize>, Error> {
    Ok(value
        .map(integer)
        .transpose()?
        .and_then(|count| usize::try_from(count).ok()))
}

fn replace<'a>(it: &[Value<'a>]) -> Result<'a> {
    let (whole, old, new) = (text(&it[0])?, text(&it[1])?, text(&it[2])?);
    let most = limit(it.get(3))?.unwrap_or(usize::MAX);
    let times = if old.is_empty() {
        whole.chars().count() + 1
    } else {
        whole.matches(old).count()
    }
    .min(most);
    fits(whole.len() + times * new.len())?;
    Ok(Value::text(whole.replacen(old, new, most)))
}

fn split<'a>(it: &[Value<'a>]) -> Result<'a> {
    let (whole, separator) = (text(&it[0])?, text(&it[1])?);
    let most = limit(it.get(2))?.unwrap_or(usize::MAX);
    let parts: Vec<Value<'a>> = if most == 0 {
        Vec::new()
    } else if separator.is_empty() {
        let mut rest = whole;
        let mut parts = Vec::new();
        while let Some(first) = rest.chars().next() {
            let length = if parts.len() + 1 == most {
                rest.len()
            } else {
                first.len_utf8()
            };
            parts.push(Value::text(&rest[..length]));
            rest = &rest[length..];
        }
        parts
    } else {
        whole.splitn(most, separator).map(Value::text).collect()
    };
    Ok(Value::list(parts))
}

fn substring<'a>(it: &[Value<'a>]) -> Result<'a> {
    let (whole, start) = (text(&it[0])?, integer(&it[1])?);
    let end = it.get(2).map(integer).transpose()?;
    if let Some(end) = end.filter(|end| start > *end) {
        return Err(Error::new(format!(
            "invalid substring range. start: {start}, end: {end}"
        )));
    }
    let from = byte_of(whole, start).ok_or_else(|| out_of_range(start))?;
    let to = match end {
        Some(end) => byte_of(whole, end).ok_or_else(|| out_of_range(end))?,
        None => whole.len(),
    };
    Ok(Value::text(&whole[from..to]))
}

fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' | '"' => write!(quoted, "\\{character}").expect("text takes everything"),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

fn join<'a>(it: &[Value<'a>]) -> Result<'a> {
    let Value::List(list) = &it[0] else {
        return Err(Error::NoOverload);
    };
    let separator = it.get(1).map_or(Ok(""), text)?;
    joined(list, separator).map(Value::text)
}

fn joined(list: &List<'_>, separator: &str) -> std::result::Result<String, Error> {
    let mut joined = String::new();
    for (at, item) in list.iter().enumerate() {
        let item = item?;
        let part = item
            .as_str()
            .ok_or_else(|| Error::new(format!("join: invalid input: {item}")))?;
        if at > 0 {
            joined.push_str(separator);
        }
        joined.push_str(part);
        fits(joined.len())?;
    }
    Ok(joined)
}

fn escape_key<'a>(it: &[Value<'a>]) -> Result<'a> {
    Ok(Value::text(
        text(&it[0])?.replace('~', "~0").replace('/', "~1"),
    ))
}
