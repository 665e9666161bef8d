//! Rules for numbers: limits, multiples, and whether they fit their width.

use keelson_formats::path::Path;
use serde_json::{Number, Value};

use super::failure::{Findings, about, invalid};
use super::model::{Rules, Schema, Type};
use super::types::is_json_integer;

impl Schema {
    pub(super) fn check_number(&self, number: &Number, path: &Path<'_>) -> Findings {
        let mut findings = Findings {
            weight: 1,
            ..Findings::default()
        };
        if !self.has_room_for(number) {
            let name = if self.of == Type::Number {
                "number"
            } else {
                "integer"
            };
            let format = match self.format() {
                "" => "(default format)".to_owned(),
                format => format!("with format {format}"),
            };
            findings.add(about(format!(
                "Checked value must be of type {name} {format} in {path}"
            )));
        }
        if let Some(rules) = &self.rules {
            rules.check_number(number, path, &mut findings);
        }
        findings
    }

    fn has_room_for(&self, number: &Number) -> bool {
        match self.of {
            _ if self.int_or_string => true,
            Type::Integer => match number.as_i64() {
                Some(whole) => self.format() != "int32" || i32::try_from(whole).is_ok(),
                None => number.as_f64().is_some_and(is_json_integer),
            },
            Type::Number if self.format() == "float" => number
                .as_f64()
                .is_some_and(|number| number.abs() <= f64::from(f32::MAX)),
            _ => true,
        }
    }
}

impl Rules {
    fn check_number(&self, number: &Number, path: &Path<'_>, findings: &mut Findings) {
        let mut fail =
            |rule: String| findings.add(invalid(path, Value::Number(number.clone()), rule));
        let value = number.as_f64().unwrap_or_default();
        // Whole numbers are compared as such, with what is whole of the limit.
        let is_whole = number.as_i64().is_some();
        let limit = |limit: f64| if is_whole { limit.trunc() } else { limit };
        if let Some(factor) = self.multiple_of.map(limit) {
            if factor <= 0.0 {
                let text = format!(
                    "factor MultipleOf declared for {path} must be positive: {}",
                    go_float(factor)
                );
                findings.add(keelson_objects::field::FieldError::invalid(
                    &keelson_objects::field::Path::new(path.to_string()),
                    go_number(factor),
                    text,
                ));
                return;
            }
            let quotient = if factor < 1.0 {
                1.0 / factor * value
            } else {
                value / factor
            };
            if !is_json_integer(quotient) {
                fail(format!("should be a multiple of {}", go_float(factor)));
            }
        }
        if let Some(least) = self.minimum.map(limit) {
            if self.exclusive_minimum && value <= least {
                fail(format!("should be greater than {}", go_float(least)));
            } else if value < least {
                fail(format!(
                    "should be greater than or equal to {}",
                    go_float(least)
                ));
            }
        }
        if let Some(most) = self.maximum.map(limit) {
            if self.exclusive_maximum && value >= most {
                fail(format!("should be less than {}", go_float(most)));
            } else if value > most {
                fail(format!(
                    "should be less than or equal to {}",
                    go_float(most)
                ));
            }
        }
    }
}

fn go_number(number: f64) -> Value {
    if is_json_integer(number) {
        Value::from(number as i64)
    } else {
        Value::from(number)
    }
}

/// As Go prints it: the exponent has two digits and a sign, and is there for very large and very
/// small numbers only.
pub(super) fn go_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    match exponent.parse::<i32>() {
        Ok(exponent) if number != 0.0 && !(-4..21).contains(&exponent) => {
            format!(
                "{digits}e{}{:02}",
                if exponent < 0 { '-' } else { '+' },
                exponent.abs()
            )
        }
        _ => number.to_string(),
    }
}
