//! Amounts such as `1.5Gi` and `200m`.

use std::fmt;

use keelson_formats::quantity;

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;

pub(super) const TABLE: &[Row] = &[
    (
        "quantity",
        |it| Quantity::parse(text(&it[0])?).map(Value::Quantity),
        &[("string_to_quantity", "string -> kubernetes.Quantity")],
    ),
    (
        "isQuantity",
        |it| Ok(Value::Bool(Quantity::parse(text(&it[0])?).is_ok())),
        &[("is_quantity_string", "string -> bool")],
    ),
    (
        "sign",
        |it| with(it, |it| Ok(Value::Int(it.0.signum() as i64))),
        &[("quantity_sign", "kubernetes.Quantity -> int")],
    ),
    (
        "isGreaterThan",
        |it| two(it, |one, other| Value::Bool(one > other)),
        &[("quantity_is_greater_than", ".kubernetes.Quantity kubernetes.Quantity -> bool")],
    ),
    (
        "isLessThan",
        |it| two(it, |one, other| Value::Bool(one < other)),
        &[("quantity_is_less_than", ".kubernetes.Quantity kubernetes.Quantity -> bool")],
    ),
    (
        "compareTo",
        |it| two(it, |one, other| Value::Int(one.cmp(&other) as i64)),
        &[("quantity_compare_to", ".kubernetes.Quantity kubernetes.Quantity -> int")],
    ),
    (
        "asApproximateFloat",
        |it| with(it, |it| Ok(Value::Double(it.0 as f64 / UNIT as f64))),
        &[("quantity_get_float", ".kubernetes.Quantity -> double")],
    ),
    (
        "asInteger",
        |it| with(it, |it| it.whole().map(Value::Int).ok_or(Error::text("cannot convert value to integer"))),
        &[("quantity_get_int", ".kubernetes.Quantity -> int")],
    ),
    (
        "isInteger",
        |it| with(it, |it| Ok(Value::Bool(it.whole().is_some()))),
        &[("quantity_is_integer", ".kubernetes.Quantity -> bool")],
    ),
    (
        "add",
        |it| two(it, |one, other| Value::Quantity(Quantity(one.0.saturating_add(other.0)))),
        &[
            ("quantity_add", ".kubernetes.Quantity kubernetes.Quantity -> kubernetes.Quantity"),
            ("quantity_add_int", ".kubernetes.Quantity int -> kubernetes.Quantity"),
        ],
    ),
    (
        "sub",
        |it| two(it, |one, other| Value::Quantity(Quantity(one.0.saturating_sub(other.0)))),
        &[
            ("quantity_sub", ".kubernetes.Quantity kubernetes.Quantity -> kubernetes.Quantity"),
            ("quantity_sub_int", ".kubernetes.Quantity int -> kubernetes.Quantity"),
        ],
    ),
];

const UNIT: i128 = 1_000_000_000;

const SHAPE: Error =
    Error::text("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'");
const SUFFIX: Error = Error::text("unable to parse quantity's suffix");

/// Billionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quantity(i128);

impl Quantity {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        match text.parse::<quantity::Quantity>() {
            Ok(amount) => Ok(Self(amount.nano_value())),
            Err(quantity::Error::Format) => Err(SHAPE),
            Err(quantity::Error::Suffix) => Err(SUFFIX),
        }
    }

    fn whole(self) -> Option<i64> {
        i64::try_from(self.0 / UNIT).ok().filter(|_| self.0 % UNIT == 0)
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (suffix, unit) in [("", UNIT), ("m", 1_000_000), ("u", 1_000)] {
            if self.0 % unit == 0 {
                return write!(f, "{}{suffix}", self.0 / unit);
            }
        }
        write!(f, "{}n", self.0)
    }
}

fn with<'a>(it: &[Value<'a>], result: fn(Quantity) -> Result<Value<'a>, Error>) -> Result<Value<'a>, Error> {
    match it {
        [Value::Quantity(quantity)] => result(*quantity),
        _ => Err(Error::NoOverload),
    }
}

fn two<'a>(it: &[Value<'a>], result: fn(Quantity, Quantity) -> Value<'a>) -> Result<Value<'a>, Error> {
    match it {
        [Value::Quantity(one), Value::Quantity(other)] => Ok(result(*one, *other)),
        [Value::Quantity(one), Value::Int(other)] => Ok(result(*one, Quantity(i128::from(*other) * UNIT))),
        _ => Err(Error::NoOverload),
    }
}
