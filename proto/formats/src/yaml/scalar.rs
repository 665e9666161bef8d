//! What a YAML scalar stands for, by YAML 1.1 as `go.yaml.in/yaml/v2` resolves it: `yes` is true
//! and `0440` is octal.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;

const CORE_TAGS: &str = "tag:yaml.org,2002:";

/// None: it is the string that it spells.
pub(super) fn resolve(
    text: &str,
    tag: Option<&str>,
    is_plain: bool,
) -> Result<Option<Value>, String> {
    let Some(tag) = tag else {
        return if is_plain { typed(text) } else { Ok(None) };
    };
    let name = tag.strip_prefix(CORE_TAGS).unwrap_or_default();
    let fits: fn(&Value) -> bool = match name {
        "null" => Value::is_null,
        "bool" => Value::is_boolean,
        "int" => |value| value.is_i64() || value.is_u64(),
        "float" => Value::is_number,
        "binary" => {
            let bytes = STANDARD.decode(text.split_ascii_whitespace().collect::<String>());
            let bytes = bytes.map_err(|_| "!!binary value contains invalid base64 data")?;
            return Ok(Some(String::from_utf8_lossy(&bytes).into()));
        }
        _ => return Ok(None),
    };
    typed(text)?
        .filter(fits)
        .map(Some)
        .ok_or_else(|| format!("cannot decode the value as a !!{name}"))
}

/// None: it is a string.
fn typed(text: &str) -> Result<Option<Value>, String> {
    Ok(match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Some(true.into())
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Some(false.into())
        }
        "" | "~" | "null" | "Null" | "NULL" => Some(Value::Null),
        ".nan" | ".NaN" | ".NAN" => return Err("json: unsupported value: NaN".to_owned()),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => {
            return Err("json: unsupported value: +Inf".to_owned());
        }
        "-.inf" | "-.Inf" | "-.INF" => return Err("json: unsupported value: -Inf".to_owned()),
        _ if text.starts_with('.') => float(text),
        _ if text
            .starts_with(|first: char| first.is_ascii_digit() || first == '+' || first == '-') =>
        {
            let digits = text.replace('_', "");
            integer(&digits).or_else(|| float(&digits))
        }
        _ => None,
    })
}

/// With the prefixes of Go's integer literals.
fn integer(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', ..] => (8, unsigned),
        _ => (10, unsigned),
    };
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    match text.starts_with('-') {
        true => 0i64.checked_sub_unsigned(magnitude).map(Value::from),
        false => Some(magnitude.into()),
    }
}

/// Upstream goes through JSON text, in which `1.0` and `1e3` are integers.
fn float(text: &str) -> Option<Value> {
    let number = text
        .parse::<f64>()
        .ok()
        .filter(|number| number.is_finite())?;
    let is_whole = number.fract() == 0.0 && number.abs() < i64::MAX as f64;
    Some(if is_whole {
        Value::from(number as i64)
    } else {
        Value::from(number)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn resolve(text: String, tag: Option<&str>, is_plain: bool) -> Result<Value, String> {
        Ok(super::resolve(&text, tag, is_plain)?.unwrap_or(text.into()))
    }

    #[test]
    fn plain_scalars_are_those_of_yaml_1_1() {
        let table = [
            ("0440", json!(288)),
            ("0o17", json!(15)),
            ("-0x1f", json!(-31)),
            ("0b11", json!(3)),
            ("1_000", json!(1000)),
            ("089", json!(89)),
            ("1e3", json!(1000)),
            (".5", json!(0.5)),
            ("0", json!(0)),
            ("yes", json!(true)),
            ("Off", json!(false)),
            ("18446744073709551615", json!(u64::MAX)),
        ];
        for (text, expected) in table {
            assert_eq!(resolve(text.to_owned(), None, true), Ok(expected), "{text}");
            assert_eq!(
                resolve(text.to_owned(), None, false),
                Ok(json!(text)),
                "quoted {text}"
            );
        }
        for text in [
            "1:30",
            "2026-12-26",
            "1.2.3",
            "-inf",
            "+",
            "0x",
            "100m",
            "yES",
            "1e999",
            "-+1",
        ] {
            assert_eq!(resolve(text.to_owned(), None, true), Ok(json!(text)));
        }
    }

    #[test]
    fn tags_decide() {
        let tagged = |tag: &str, text: &str| {
            resolve(text.to_owned(), Some(&format!("{CORE_TAGS}{tag}")), false)
        };
        assert_eq!(tagged("str", "1"), Ok(json!("1")));
        assert_eq!(tagged("int", "1"), Ok(json!(1)));
        assert_eq!(tagged("binary", "YW\nJj"), Ok(json!("abc")));
        assert!(tagged("int", "one").is_err());
    }
}
