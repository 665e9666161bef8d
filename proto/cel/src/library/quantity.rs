//! Amounts such as `1.5Gi` and `200m`.

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;
use crate::value::quantity::{Quantity, UNIT};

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
        &[(
            "quantity_is_greater_than",
            ".kubernetes.Quantity kubernetes.Quantity -> bool",
        )],
    ),
    (
        "isLessThan",
        |it| two(it, |one, other| Value::Bool(one < other)),
        &[(
            "quantity_is_less_than",
            ".kubernetes.Quantity kubernetes.Quantity -> bool",
        )],
    ),
    (
        "compareTo",
        |it| two(it, |one, other| Value::Int(one.cmp(&other) as i64)),
        &[(
            "quantity_compare_to",
            ".kubernetes.Quantity kubernetes.Quantity -> int",
        )],
    ),
    (
        "asApproximateFloat",
        |it| with(it, |it| Ok(Value::Double(it.0 as f64 / UNIT as f64))),
        &[("quantity_get_float", ".kubernetes.Quantity -> double")],
    ),
    (
        "asInteger",
        |it| {
            with(it, |it| {
                it.whole()
                    .map(Value::Int)
                    .ok_or(Error::text("cannot convert value to integer"))
            })
        },
        &[("quantity_get_int", ".kubernetes.Quantity -> int")],
    ),
    (
        "isInteger",
        |it| with(it, |it| Ok(Value::Bool(it.whole().is_some()))),
        &[("quantity_is_integer", ".kubernetes.Quantity -> bool")],
    ),
    (
        "add",
        |it| {
            two(it, |one, other| {
                Value::Quantity(Quantity(one.0.saturating_add(other.0)))
            })
        },
        &[
            (
                "quantity_add",
                ".kubernetes.Quantity kubernetes.Quantity -> kubernetes.Quantity",
            ),
            (
                "quantity_add_int",
                ".kubernetes.Quantity int -> kubernetes.Quantity",
            ),
        ],
    ),
    (
        "sub",
        |it| {
            two(it, |one, other| {
                Value::Quantity(Quantity(one.0.saturating_sub(other.0)))
            })
        },
        &[
            (
                "quantity_sub",
                ".kubernetes.Quantity kubernetes.Quantity -> kubernetes.Quantity",
            ),
            (
                "quantity_sub_int",
                ".kubernetes.Quantity int -> kubernetes.Quantity",
            ),
        ],
    ),
];

fn with<'a>(
    it: &[Value<'a>],
    result: fn(Quantity) -> Result<Value<'a>, Error>,
) -> Result<Value<'a>, Error> {
    match it {
        [Value::Quantity(quantity)] => result(*quantity),
        _ => Err(Error::NoOverload),
    }
}

fn two<'a>(
    it: &[Value<'a>],
    result: fn(Quantity, Quantity) -> Value<'a>,
) -> Result<Value<'a>, Error> {
    match it {
        [Value::Quantity(one), Value::Quantity(other)] => Ok(result(*one, *other)),
        [Value::Quantity(one), Value::Int(other)] => {
            Ok(result(*one, Quantity(i128::from(*other) * UNIT)))
        }
        _ => Err(Error::NoOverload),
    }
}
