//! The requests of a claim, with their classes looked up and their selectors compiled.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceConstraint, DeviceRequest, DeviceSelector, DeviceSubRequest, DeviceTaint,
    DeviceToleration, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_cel::device::Selector;
use keelson_client::device_taints::tolerates;
use keelson_client::{Cached, ObjectKey};

use super::offers::Offer;
use crate::cluster::Devices;

pub struct Request {
    /// The index of its claim among those that are allocated together.
    pub claim: usize,
    pub claim_key: ObjectKey,
    /// One for `exactly`, or those of `firstAvailable` in their order.
    pub alternatives: Vec<Alternative>,
}

pub struct Alternative {
    /// As an allocation names it: `request`, or `request/subrequest`.
    pub name: String,
    pub class: Arc<DeviceClass>,
    /// The class's, then its own. Each with how an error names it.
    pub selectors: Vec<(String, Selector)>,
    /// None for all devices that it selects.
    pub count: Option<usize>,
    pub has_admin_access: bool,
    pub tolerations: Option<Vec<DeviceToleration>>,
    pub capacity: BTreeMap<String, Quantity>,
    /// The claim's constraints that apply to this alternative, keyed by their index in the claim.
    pub constraints: BTreeMap<usize, Constraint>,
}

pub struct Constraint {
    pub attribute: String,
    /// The devices must all differ in the attribute, instead of all having the same value.
    pub is_distinct: bool,
}

impl Request {
    pub fn all_of(
        claim: &ResourceClaim,
        index: usize,
        devices: &Devices,
    ) -> Result<Vec<Request>, String> {
        let requests = claim
            .spec
            .iter()
            .flat_map(|spec| &spec.devices)
            .flat_map(|devices| devices.requests.iter().flatten());
        let of = |request| {
            Ok(Request {
                claim: index,
                claim_key: claim.key(),
                alternatives: alternatives(claim, request, devices)?,
            })
        };
        requests.map(of).collect()
    }
}

fn alternatives(
    claim: &ResourceClaim,
    request: &DeviceRequest,
    devices: &Devices,
) -> Result<Vec<Alternative>, String> {
    let Some(exactly) = request.exactly.clone() else {
        let of = |one: &DeviceSubRequest| {
            Alternative::of(
                claim,
                format!("{}/{}", request.name, one.name),
                one,
                devices,
            )
        };
        return request.first_available.iter().flatten().map(of).collect();
    };
    let spec = DeviceSubRequest {
        allocation_mode: exactly.allocation_mode,
        capacity: exactly.capacity,
        count: exactly.count,
        derived_attributes: exactly.derived_attributes,
        device_class_name: exactly.device_class_name,
        name: String::new(),
        selectors: exactly.selectors,
        tolerations: exactly.tolerations,
    };
    let only = Alternative::of(claim, request.name.clone(), &spec, devices)?;
    Ok(vec![Alternative {
        has_admin_access: exactly.admin_access == Some(true),
        ..only
    }])
}

impl Alternative {
    fn of(
        claim: &ResourceClaim,
        name: String,
        spec: &DeviceSubRequest,
        devices: &Devices,
    ) -> Result<Self, String> {
        let class_name = &spec.device_class_name;
        let class = devices.classes.get(class_name);
        let class = class
            .ok_or_else(|| format!("request {name}: device class {class_name} does not exist"))?;
        let mut selectors = compile(
            &format!("class {class_name}"),
            &class.spec.as_ref().and_then(|spec| spec.selectors.clone()),
        )?;
        selectors.extend(compile(&format!("claim {}", claim.key()), &spec.selectors)?);
        let constraints = claim
            .spec
            .iter()
            .flat_map(|spec| &spec.devices)
            .flat_map(|devices| devices.constraints.iter().flatten());
        let constraints = constraints
            .enumerate()
            .filter(|(_, constraint)| is_among(&name, &constraint.requests));
        let is_all = spec.allocation_mode.as_deref() == Some("All");
        Ok(Alternative {
            class: class.clone(),
            selectors,
            count: (!is_all).then(|| usize::try_from(spec.count.unwrap_or(1)).unwrap_or(1).max(1)),
            has_admin_access: false,
            tolerations: spec.tolerations.clone(),
            capacity: spec
                .capacity
                .clone()
                .and_then(|capacity| capacity.requests)
                .unwrap_or_default(),
            constraints: constraints
                .map(|(index, constraint)| (index, Constraint::of(constraint)))
                .collect(),
            name,
        })
    }

    /// Whether it tolerates all taints of the device that keep claims away (KEP-5055).
    pub fn tolerates(&self, offer: Offer<'_>) -> bool {
        let repelling =
            |taint: &&DeviceTaint| taint.effect == "NoSchedule" || taint.effect == "NoExecute";
        let mut taints = offer.taints().filter(repelling);
        taints.all(|taint| {
            self.tolerations
                .iter()
                .flatten()
                .any(|toleration| tolerates(toleration, taint))
        })
    }
}

impl Constraint {
    fn of(constraint: &DeviceConstraint) -> Constraint {
        let attribute = constraint
            .distinct_attribute
            .as_ref()
            .or(constraint.match_attribute.as_ref());
        Constraint {
            attribute: attribute.cloned().unwrap_or_default(),
            is_distinct: constraint.distinct_attribute.is_some(),
        }
    }
}

/// Whether a constraint or a configuration with this list of requests applies to an alternative. An
/// empty list means all.
pub fn is_among(alternative: &str, requests: &Option<Vec<String>>) -> bool {
    let requests = requests.as_deref().unwrap_or_default();
    requests.is_empty()
        || requests
            .iter()
            .any(|name| name == alternative || alternative.split('/').next() == Some(name.as_str()))
}

fn compile(
    owner: &str,
    selectors: &Option<Vec<DeviceSelector>>,
) -> Result<Vec<(String, Selector)>, String> {
    let one = |(index, selector): (usize, &DeviceSelector)| {
        let name = format!("{owner}: selector #{index}");
        let compiled = Selector::compile(selector.cel.as_ref().map_or("", |cel| &cel.expression));
        let compiled = compiled.map_err(|error| format!("{name}: CEL compile error: {error}"))?;
        Ok((name, compiled))
    };
    selectors.iter().flatten().enumerate().map(one).collect()
}
