//! The arguments of upstream's plugins, as `pluginConfig` has them.

use k8s_openapi::api::core::v1::TopologySpreadConstraint;
use keelson_process::BoxError;
use serde::Deserialize;
use serde_json::Value;

use crate::profile::{Packing, Profile};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Strategy {
    r#type: String,
    resources: Vec<Weighted>,
    requested_to_capacity_ratio: Ratio,
}

#[derive(Deserialize)]
struct Weighted {
    name: String,
    #[serde(default)]
    weight: u8,
}

#[derive(Default, Deserialize)]
struct Ratio {
    shape: Vec<Point>,
}

#[derive(Deserialize)]
struct Point {
    utilization: u8,
    score: u8,
}

/// Takes one field into the profile. False if it has no effect here, or only in part.
pub(super) fn heed(
    profile: &mut Profile,
    plugin: &str,
    field: &str,
    value: &Value,
) -> Result<bool, BoxError> {
    match (plugin, field) {
        (_, "apiVersion" | "kind") => {}
        _ if value.is_null() => {}
        ("NodeResourcesFit", "ignoredResources") => {
            profile.ignored = Deserialize::deserialize(value)?
        }
        ("NodeResourcesFit", "ignoredResourceGroups") => {
            profile.ignored_groups = Deserialize::deserialize(value)?
        }
        ("NodeResourcesFit", "scoringStrategy") => pack(profile, Strategy::deserialize(value)?)?,
        ("NodeAffinity", "addedAffinity") => {
            profile.added_affinity = Deserialize::deserialize(value)?
        }
        ("PodTopologySpread", "defaultingType") => {
            if value == "List" {
                profile.default_spread.get_or_insert_default();
            }
        }
        ("PodTopologySpread", "defaultConstraints") => {
            let constraints = Vec::<TopologySpreadConstraint>::deserialize(value)?;
            for constraint in &constraints {
                let preference = (
                    constraint.topology_key.clone(),
                    i64::from(constraint.max_skew),
                );
                profile
                    .default_spread
                    .get_or_insert_default()
                    .push(preference);
            }
            // One that is required counts as a preference.
            return Ok(constraints
                .iter()
                .all(|constraint| constraint.when_unsatisfiable == "ScheduleAnyway"));
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn pack(profile: &mut Profile, strategy: Strategy) -> Result<(), BoxError> {
    profile.packing = match strategy.r#type.as_str() {
        "" | "LeastAllocated" => Packing::LeastAllocated,
        "MostAllocated" => Packing::MostAllocated,
        "RequestedToCapacityRatio" => {
            let shape = strategy.requested_to_capacity_ratio.shape;
            let is_sound = shape
                .iter()
                .all(|point| point.utilization <= 100 && point.score <= 10)
                && shape.is_sorted_by(|one, next| one.utilization < next.utilization);
            if shape.is_empty() || !is_sound {
                return Err(
                    "a shape needs points of rising utilization up to 100, with scores up to 10"
                        .into(),
                );
            }
            let scaled =
                |point: &Point| (i64::from(point.utilization), i64::from(point.score) * 10);
            Packing::RequestedToCapacityRatio(shape.iter().map(scaled).collect())
        }
        other => return Err(format!("unknown scoring strategy {other:?}").into()),
    };
    profile.packed = strategy
        .resources
        .into_iter()
        .map(|one| (one.name, i64::from(one.weight.max(1))))
        .collect();
    Ok(())
}
