//! How much of a device's capacities a request consumes (KEP-5075).

use std::collections::BTreeMap;

use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use keelson_formats::quantity::{Format, Quantity};

use crate::cluster::amount;

/// An amount for each capacity of the device. None if the device cannot satisfy the request even
/// when it is unused.
pub fn consumed<'a>(
    device: &'a Device,
    requested: &BTreeMap<String, Text>,
) -> Option<BTreeMap<&'a str, Quantity>> {
    let one = |(name, capacity): (&'a String, &DeviceCapacity)| {
        let consumed = by_policy(capacity, requested.get(name).map(amount))?;
        (consumed <= amount(&capacity.value)).then_some((name.as_str(), consumed))
    };
    let consumed: BTreeMap<_, _> = device
        .capacity
        .iter()
        .flatten()
        .map(one)
        .collect::<Option<_>>()?;
    requested
        .keys()
        .all(|name| consumed.contains_key(name.as_str()))
        .then_some(consumed)
}

/// A request is rounded up to what the policy allows. Without one it is the policy's default, or
/// the whole capacity.
fn by_policy(capacity: &DeviceCapacity, requested: Option<Quantity>) -> Option<Quantity> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested else {
        return Some(amount(
            policy
                .and_then(|policy| policy.default.as_ref())
                .unwrap_or(&capacity.value),
        ));
    };
    if requested.is_negative() {
        return None;
    }
    match policy.map(|policy| {
        (
            &policy.valid_range,
            policy.valid_values.as_deref().unwrap_or_default(),
        )
    }) {
        Some((Some(range), _)) => within(range, requested),
        Some((None, values @ [_, ..])) => values
            .iter()
            .map(amount)
            .filter(|value| *value >= requested)
            .min(),
        _ => Some(requested),
    }
}

fn within(range: &CapacityRequestPolicyRange, requested: Quantity) -> Option<Quantity> {
    let least = amount(&range.min);
    let mut rounded = requested.max(least);
    if let Some(step) = range
        .step
        .as_ref()
        .map(amount)
        .filter(|step| *step > Quantity::ZERO)
    {
        // Thousandths would overflow for large numbers of bytes, so they are used only for a range
        // with fractions.
        let is_whole = step.is_integer() && least.is_integer();
        let number = if is_whole {
            Quantity::value
        } else {
            Quantity::milli_value
        };
        let (asked, step) = (number(&rounded), number(&step).max(1));
        let beyond = asked.checked_sub(number(&least))? % step;
        let next = asked.checked_add((step - beyond) % step)?;
        rounded = if is_whole {
            Quantity::units(next, Format::BinarySi)
        } else {
            Quantity::millis(next)
        };
    }
    (rounded >= requested
        && range
            .max
            .as_ref()
            .is_none_or(|most| rounded <= amount(most)))
    .then_some(rounded)
}
