//! `status.allocatedResources` and `status.resources`: what the pod has as a whole (KEP-5419).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_formats::quantity;
use keelson_formats::quantity::Format;
use nodeagent_resources::spec;

use super::Inputs;
use crate::{admission, allocation, cgroups};

/// What the node holds for it.
pub fn allocated(inputs: &Inputs<'_>) -> Option<BTreeMap<String, Quantity>> {
    let amounts = admission::requests(spec::spec(inputs.pod));
    let list = amounts
        .into_iter()
        .map(|(name, amount)| (name.clone(), written(&name, amount)));
    Some(list.collect::<BTreeMap<_, _>>()).filter(|list| !list.is_empty())
}

/// What it was given as a whole, and else its containers together.
pub fn given(
    inputs: &Inputs<'_>,
    allocated: Option<&BTreeMap<String, Quantity>>,
) -> ResourceRequirements {
    let mut given = inputs
        .memory
        .durable
        .resources
        .clone()
        .unwrap_or_else(|| allocation::whole(inputs.pod));
    for (name, request) in allocated.into_iter().flatten() {
        given
            .requests
            .get_or_insert_default()
            .entry(name.clone())
            .or_insert_with(|| request.clone());
    }
    for (name, limit) in cgroups::summed_limits(inputs.pod) {
        given
            .limits
            .get_or_insert_default()
            .entry(name.to_owned())
            .or_insert_with(|| written(name, limit));
    }
    given
}

/// Formats an amount as the API server would. Otherwise the computed status would never equal the
/// stored one.
fn written(name: &str, amount: i64) -> Quantity {
    let quantity = match name {
        "cpu" => quantity::Quantity::millis(amount),
        _ if amount % (1 << 20) == 0 => quantity::Quantity::units(amount, Format::BinarySi),
        _ => quantity::Quantity::units(amount, Format::DecimalSi),
    };
    Quantity(quantity.to_string())
}
