//! Regular expressions as Go reads them, which is how Kubernetes' users write them.

use std::cell::RefCell;
use std::collections::HashMap;

use keelson_formats::go_regex::translated;
use regex::{Regex, RegexBuilder};

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;

pub(super) const TABLE: &[Row] = &[
    (
        "find",
        find,
        &[("string_find_string", ".string string -> string")],
    ),
    (
        "findAll",
        find_all,
        &[
            ("string_find_all_string", ".string string -> list(string)"),
            (
                "string_find_all_string_int",
                ".string string int -> list(string)",
            ),
        ],
    ),
];

/// Compiled patterns that a thread keeps; most expressions use the same few again and again.
const KEPT: usize = 64;
/// Bytes that a compiled pattern may take.
const MAX_COMPILED_BYTES: usize = 2 << 20;

thread_local! {
    static COMPILED: RefCell<HashMap<Box<str>, Regex>> = RefCell::default();
}

/// Compiles a pattern, or finds it among those that were.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    if let Some(known) = COMPILED.with_borrow(|known| known.get(pattern).cloned()) {
        return Ok(known);
    }
    let compiled = RegexBuilder::new(&translated(pattern))
        .size_limit(MAX_COMPILED_BYTES)
        .build();
    let compiled = compiled.map_err(|error| reason(pattern, &error))?;
    COMPILED.with_borrow_mut(|known| {
        if known.len() >= KEPT {
            known.clear();
        }
        known.insert(pattern.into(), compiled.clone());
    });
    Ok(compiled)
}

fn reason(pattern: &str, error: &regex::Error) -> String {
    match error {
        regex::Error::CompiledTooBig(_) => "error parsing regexp: expression too large".to_owned(),
        error => {
            let shown = error.to_string();
            let last = shown
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ")
                .to_owned();
            format!("error parsing regexp: {last}: `{pattern}`")
        }
    }
}

fn pattern(value: &Value<'_>) -> Result<Regex, Error> {
    compile(text(value)?).map_err(|reason| Error::new(format!("Illegal regex: {reason}")))
}

fn find<'a>(it: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let found = pattern(&it[1])?
        .find(text(&it[0])?)
        .map_or("", |found| found.as_str());
    Ok(Value::text(found))
}

fn find_all<'a>(it: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let most = match it.get(2) {
        None => usize::MAX,
        Some(Value::Int(most)) => usize::try_from(*most).unwrap_or(usize::MAX),
        Some(_) => return Err(Error::NoOverload),
    };
    let found = pattern(&it[1])?
        .find_iter(text(&it[0])?)
        .take(most)
        .map(|found| Value::text(found.as_str()))
        .collect();
    Ok(Value::list(found))
}
