//! The functions that expressions can call: CEL's own, and Kubernetes' libraries as version 1.36
//! has them. Each file is a table of functions and what they do. How types fit is read from the
//! tables; a function itself looks at what it got.

mod authorizer;
mod format;
mod format_string;
mod lists;
mod net;
mod operators;
mod optional;
mod quantity;
pub(crate) mod regex;
mod semver;
mod sets;
mod sort;
mod standard;
mod strings;
mod time;
mod url;

use std::collections::HashMap;
use std::sync::LazyLock;

pub(crate) use format_string::check as check_format;

pub(crate) use standard::{CONVERSIONS, insert_into};

use crate::error::Error;
use crate::types::Type;
use crate::value::Value;

/// What a function does with its arguments, the value before the point first.
pub(crate) type Run = for<'a> fn(&[Value<'a>]) -> Result<Value<'a>, Error>;

/// A row of a table: a function with its overloads, each with upstream's name for it and its types.
/// A point in front marks one that is called on its first argument.
type Row = (&'static str, Run, &'static [(&'static str, &'static str)]);

const TABLES: [&[Row]; 16] = [
    operators::TABLE,
    standard::TABLE,
    time::TABLE,
    optional::TABLE,
    strings::TABLE,
    lists::TABLE,
    sort::TABLE,
    sets::TABLE,
    regex::TABLE,
    url::TABLE,
    quantity::TABLE,
    semver::TABLE,
    net::TABLE,
    format::TABLE,
    format::NAMES,
    authorizer::TABLE,
];

#[derive(Debug)]
pub(crate) struct Overload {
    /// The function's name, with what stands before the last point if that is a part of it.
    pub name: &'static str,
    pub id: &'static str,
    pub member: bool,
    pub arguments: Vec<Type>,
    pub result: Type,
    pub run: Run,
}

/// All functions by their names.
static FUNCTIONS: LazyLock<HashMap<&'static str, Vec<Overload>>> = LazyLock::new(|| {
    let mut functions: HashMap<&'static str, Vec<Overload>> = HashMap::new();
    for (name, run, overloads) in TABLES.into_iter().flatten() {
        let known = functions.entry(name).or_default();
        known.extend(
            overloads
                .iter()
                .map(|(id, signature)| overload(name, id, signature, *run)),
        );
    }
    functions
});

fn overload(name: &'static str, id: &'static str, signature: &str, run: Run) -> Overload {
    let (arguments, result) = signature
        .split_once("->")
        .expect("a signature has a result");
    let (member, arguments) = match arguments.strip_prefix('.') {
        Some(arguments) => (true, arguments),
        None => (false, arguments),
    };
    let arguments = arguments.split_whitespace().map(Type::parse).collect();
    Overload {
        name,
        id,
        member,
        arguments,
        result: Type::parse(result.trim()),
        run,
    }
}

/// The overloads of a function; none if there is no function of that name.
pub(crate) fn find(name: &str) -> Option<&'static [Overload]> {
    FUNCTIONS.get(name).map(Vec::as_slice)
}

/// Bytes of text that one call may make. What calls cost does not bound it: a long text can be put
/// in at many places.
const MAX_TEXT_LENGTH: usize = 16 << 20;

/// # Errors
/// Text of this length would be too long.
fn fits(length: usize) -> Result<(), Error> {
    if length > MAX_TEXT_LENGTH {
        Err(Error::text("the result is longer than 16 MiB"))
    } else {
        Ok(())
    }
}

/// The text in an argument.
fn text<'v>(value: &'v Value<'_>) -> Result<&'v str, Error> {
    value.as_str().ok_or(Error::NoOverload)
}
