//! `'%s has %d'.format([name, count])`

use std::fmt::Write;

use super::{fits, text};
use crate::error::Error;
use crate::types::{Constructor, Type};
use crate::value::{List, Map, Value, to_text};

/// How an argument is to be shown.
#[derive(Clone, Copy)]
enum Clause {
    Text,
    Decimal,
    Fixed(usize),
    Scientific(usize),
    Binary,
    Hex { upper: bool },
    Octal,
}

/// Digits behind the point, where none are asked for, and the most that can be.
const PRECISION: usize = 6;
const MAX_PRECISION: usize = 1000;

enum Part<'t> {
    Plain(&'t str),
    Clause(Clause),
}

/// The parts of a format.
fn parts(format: &str) -> Result<Vec<Part<'_>>, String> {
    let mut parts = Vec::new();
    let mut rest = format;
    while let Some(at) = rest.find('%') {
        parts.push(Part::Plain(&rest[..at]));
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            parts.push(Part::Plain("%"));
            rest = after;
            continue;
        }
        let (clause, after) = clause(rest)?;
        parts.push(Part::Clause(clause));
        rest = after;
    }
    parts.push(Part::Plain(rest));
    Ok(parts)
}

fn clause(text: &str) -> Result<(Clause, &str), String> {
    let wrong = |why: String| Err(format!("could not parse formatting clause: {why}"));
    let (precision, rest) = match text.strip_prefix('.') {
        None => (PRECISION, text),
        Some(rest) => {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            match rest[..digits].parse() {
                Ok(precision) if precision <= MAX_PRECISION => (precision, &rest[digits..]),
                _ => {
                    return wrong(
                        "error while parsing precision: it must be a number up to 1000".to_owned(),
                    );
                }
            }
        }
    };
    let Some(letter) = rest.chars().next() else {
        return Err("unexpected end of string".to_owned());
    };
    let clause = match letter {
        's' => Clause::Text,
        'd' => Clause::Decimal,
        'f' => Clause::Fixed(precision),
        'e' => Clause::Scientific(precision),
        'b' => Clause::Binary,
        'x' => Clause::Hex { upper: false },
        'X' => Clause::Hex { upper: true },
        'o' => Clause::Octal,
        letter => return wrong(format!("unrecognized formatting clause \"{letter}\"")),
    };
    Ok((clause, &rest[letter.len_utf8()..]))
}

impl Clause {
    /// What is said of an argument of a type that the clause does not show.
    fn refuses(self, given: &str) -> String {
        let rule = match self {
            Self::Text => {
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps"
            }
            Self::Decimal => "decimal clause can only be used on integers",
            Self::Fixed(_) => "fixed-point clause can only be used on doubles",
            Self::Scientific(_) => "scientific clause can only be used on doubles",
            Self::Binary => "only integers and bools can be formatted as binary",
            Self::Hex { .. } => "only integers, byte buffers, and strings can be formatted as hex",
            Self::Octal => "octal clause can only be used on integers",
        };
        format!("error during formatting: {rule}, was given {given}")
    }

    fn takes(self, given: &Type) -> bool {
        let whole = matches!(given, Type::Int | Type::Uint);
        given.is_dyn_or_error()
            || match self {
                Self::Text => match given {
                    Type::Object(_) | Type::Named(_) => false,
                    Type::Of(generic) => generic.constructor != Constructor::Optional,
                    _ => true,
                },
                Self::Decimal | Self::Octal => whole,
                Self::Fixed(_) | Self::Scientific(_) => {
                    matches!(given, Type::Double | Type::String)
                }
                Self::Binary => whole || *given == Type::Bool,
                Self::Hex { .. } => whole || matches!(given, Type::String | Type::Bytes),
            }
    }
}

/// Whether arguments of these types fit a format: what is wrong, with the argument that it is about
/// if it is one.
pub(crate) fn check(format: &str, arguments: &[Type]) -> Result<(), (Option<usize>, String)> {
    let parts = parts(format).map_err(|why| (None, why))?;
    let mut wanted = 0;
    for part in parts {
        let Part::Clause(clause) = part else { continue };
        let Some(given) = arguments.get(wanted) else {
            return Err((None, format!("index {wanted} out of range")));
        };
        if !clause.takes(given) {
            return Err((Some(wanted), clause.refuses(given.runtime_name())));
        }
        wanted += 1;
    }
    if arguments.len() > wanted {
        let given = arguments.len();
        return Err((
            None,
            format!(
                "too many arguments supplied to string.format (expected {wanted}, got {given})"
            ),
        ));
    }
    Ok(())
}

pub(super) fn format<'a>(it: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let Value::List(arguments) = &it[1] else {
        return Err(Error::NoOverload);
    };
    let mut shown = String::new();
    let mut next = 0;
    for part in parts(text(&it[0])?).map_err(Error::new)? {
        match part {
            Part::Plain(text) => shown.push_str(text),
            Part::Clause(clause) => {
                let argument = arguments
                    .get(next)
                    .ok_or_else(|| Error::new(format!("index {next} out of range")))??;
                write(&mut shown, clause, &argument)?;
                fits(shown.len())?;
                next += 1;
            }
        }
    }
    Ok(Value::text(shown))
}

fn write(out: &mut String, clause: Clause, value: &Value<'_>) -> Result<(), Error> {
    let refused = || Error::new(clause.refuses(value.type_of().runtime_name()));
    let done = match (clause, value) {
        (Clause::Text, value) => {
            show(out, value, false).ok_or_else(refused)?;
            Ok(())
        }
        (Clause::Decimal, Value::Int(value)) => write!(out, "{value}"),
        (Clause::Decimal, Value::Uint(value)) => write!(out, "{value}"),
        (Clause::Octal, Value::Int(value)) => {
            write!(out, "{}{:o}", sign(*value), value.unsigned_abs())
        }
        (Clause::Octal, Value::Uint(value)) => write!(out, "{value:o}"),
        (Clause::Binary, Value::Int(value)) => {
            write!(out, "{}{:b}", sign(*value), value.unsigned_abs())
        }
        (Clause::Binary, Value::Uint(value)) => write!(out, "{value:b}"),
        (Clause::Binary, Value::Bool(value)) => write!(out, "{}", u8::from(*value)),
        (Clause::Hex { upper }, value) => {
            let hex = match value {
                Value::Int(value) => format!("{}{:x}", sign(*value), value.unsigned_abs()),
                Value::Uint(value) => format!("{value:x}"),
                Value::String(text) => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
                Value::Bytes(bytes) => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
                _ => return Err(refused()),
            };
            out.push_str(&if upper { hex.to_uppercase() } else { hex });
            Ok(())
        }
        (Clause::Fixed(precision), value) => {
            let value = double(value).ok_or_else(refused)?;
            match special(value) {
                Some(name) => write!(out, "{name}"),
                None => write!(out, "{}", grouped(&format!("{value:.precision$}"))),
            }
        }
        (Clause::Scientific(precision), value) => {
            let value = double(value).ok_or_else(refused)?;
            let shown = format!("{value:.precision$e}");
            match (special(value), shown.split_once('e')) {
                (None, Some((digits, exponent))) => {
                    let (sign, exponent) = exponent
                        .strip_prefix('-')
                        .map_or(("", exponent), |exponent| ("⁻", exponent));
                    write!(
                        out,
                        "{digits}\u{202f}×\u{202f}10{sign}{}",
                        raised(&format!("{exponent:0>2}"))
                    )
                }
                (name, _) => write!(out, "{}", name.unwrap_or_default()),
            }
        }
        _ => return Err(refused()),
    };
    done.expect("text takes everything");
    Ok(())
}

fn sign(value: i64) -> &'static str {
    if value < 0 { "-" } else { "" }
}

fn double(value: &Value<'_>) -> Option<f64> {
    match value {
        Value::Double(value) => Some(*value),
        Value::String(text) => match &**text {
            "NaN" => Some(f64::NAN),
            "Infinity" => Some(f64::INFINITY),
            "-Infinity" => Some(f64::NEG_INFINITY),
            _ => None,
        },
        _ => None,
    }
}

fn special(value: f64) -> Option<&'static str> {
    match value {
        value if value.is_nan() => Some("NaN"),
        f64::INFINITY => Some("∞"),
        f64::NEG_INFINITY => Some("-∞"),
        _ => None,
    }
}

/// A number with commas between thousands, as upstream's printer for American English writes it.
fn grouped(number: &str) -> String {
    let (whole, fraction) = number
        .find('.')
        .map_or((number, ""), |point| number.split_at(point));
    let digits = whole.trim_start_matches('-').len();
    let mut grouped = String::with_capacity(number.len() + digits / 3);
    for (at, character) in whole.chars().rev().enumerate() {
        if at > 0 && at % 3 == 0 && character != '-' {
            grouped.push(',');
        }
        grouped.push(character);
    }
    grouped.chars().rev().collect::<String>() + fraction
}

/// The same printer's exponents.
fn raised(digits: &str) -> String {
    const RAISED: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];
    digits
        .bytes()
        .map(|digit| RAISED[usize::from(digit - b'0')])
        .collect()
}

/// A value as text; within lists and maps as an expression would write it.
fn show(out: &mut String, value: &Value<'_>, within: bool) -> Option<()> {
    match value {
        Value::List(list) => show_list(out, list)?,
        Value::Map(map) => show_map(out, map)?,
        Value::Null => out.push_str("null"),
        Value::Double(value) if within && value.is_finite() => {
            write!(out, "{value:.PRECISION$}").ok()?
        }
        Value::Ip(_) | Value::Cidr(_) => return None,
        value => {
            let text = to_text(value).ok()??;
            match value {
                Value::String(_) | Value::Double(_) if within => {
                    write!(out, "{:?}", &*text).ok()?
                }
                Value::Bytes(_) if within => write!(out, "b{:?}", &*text).ok()?,
                Value::Duration(_) if within => write!(out, "duration({:?})", &*text).ok()?,
                Value::Timestamp(_) if within => write!(out, "timestamp({:?})", &*text).ok()?,
                _ => out.push_str(&text),
            }
        }
    }
    Some(())
}

fn show_list(out: &mut String, list: &List<'_>) -> Option<()> {
    out.push('[');
    for (at, item) in list.iter().enumerate() {
        if at > 0 {
            out.push_str(", ");
        }
        show(out, &item.ok()?, true)?;
    }
    out.push(']');
    Some(())
}

fn show_map(out: &mut String, map: &Map<'_>) -> Option<()> {
    let mut entries = Vec::new();
    for key in map.keys() {
        let mut entry = String::new();
        show(&mut entry, &key, true)?;
        let end = entry.len();
        entry.push(':');
        show(&mut entry, &map.get(&key).ok()??, true)?;
        entries.push((end, entry));
    }
    entries.sort_by(|(one, first), (other, second)| first[..*one].cmp(&second[..*other]));
    let entries: Vec<String> = entries.into_iter().map(|(_, entry)| entry).collect();
    write!(out, "{{{}}}", entries.join(", ")).ok()
}
