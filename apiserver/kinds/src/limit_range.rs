//! LimitRange (core/v1): what each pod, container or claim of a namespace asks for at least, at
//! most, and if it says nothing.

use std::collections::{BTreeSet, HashSet};

use apiserver_registry::{Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::quantities::may_overcommit;
use apiserver_validation::{Errors, Path, names, quantity_of};
use keelson_formats::quantity::Quantity;
use keelson_objects::field::FieldError;
use serde_json::Value;

const LISTS: &[&str] = &[
    "max",
    "min",
    "default",
    "defaultRequest",
    "maxLimitRequestRatio",
];

pub fn kind() -> Kind {
    Kind::new("", "v1", "LimitRange", "limitranges")
        .short_names(&["limits"])
        .strategy(RangeStrategy)
}

struct RangeStrategy;

impl Strategy for RangeStrategy {
    fn prepare_for_create(&self, _context: &Context<'_>, range: &mut Value) {
        if range.sub("metadata").text("name").is_empty() {
            range
                .object("metadata")
                .put("name", uuid::Uuid::new_v4().to_string());
        }
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }

    /// What a container's limit leaves open follows from what it says.
    fn default(&self, range: &mut Value) {
        for limit in range
            .object("spec")
            .items_mut("limits")
            .iter_mut()
            .filter(|limit| limit.text("type") == "Container")
        {
            for (from, to) in [
                ("max", "default"),
                ("default", "defaultRequest"),
                ("min", "defaultRequest"),
            ] {
                let Some(amounts) = limit
                    .map(from)
                    .filter(|amounts| !amounts.is_empty())
                    .cloned()
                else {
                    continue;
                };
                let target = limit.object(to);
                amounts
                    .into_iter()
                    .for_each(|(name, amount)| target.put_if_absent(&name, amount));
            }
        }
    }

    fn validate(&self, _context: &Context<'_>, range: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let spec = Path::root("spec");
        let path = spec.child("limits");
        let mut kinds = HashSet::new();
        for (index, limit) in range.sub("spec").items("limits").iter().enumerate() {
            let path = path.index(index);
            let kind = limit.text("type");
            errors.messages(&path.child("type"), kind, names::qualified_name(kind));
            if !kind.contains('/') && !["Pod", "Container", "PersistentVolumeClaim"].contains(&kind)
            {
                errors.invalid(
                    &path.child("type"),
                    kind,
                    "must be a standard limit type or fully qualified",
                );
            }
            if !kinds.insert(kind) {
                errors.duplicate(&path.child("type"), kind);
            }
            validate_limit(limit, &path, &mut errors);
        }
        errors.into_vec()
    }
}

fn validate_limit(limit: &Value, path: &Path, errors: &mut Errors) {
    let kind = limit.text("type");
    let mut resources = BTreeSet::new();
    for list in LISTS {
        let path = path.child(list);
        if kind == "Pod"
            && list.starts_with("default")
            && limit.map(list).is_some_and(|amounts| !amounts.is_empty())
        {
            errors.forbidden(&path, "may not be specified when `type` is 'Pod'");
            continue;
        }
        for (name, _) in limit.map(list).into_iter().flatten() {
            match kind {
                "Pod" | "Container" => {
                    super::pod::resources::container_resource_name(name, &path.key(name), errors)
                }
                _ => super::resource_quota::resource_name(name, &path.key(name), errors),
            }
            resources.insert(name.as_str());
        }
    }
    let has_storage = |list: &str| limit.sub(list).present("storage");
    if kind == "PersistentVolumeClaim" && !has_storage("min") && !has_storage("max") {
        let detail =
            "either minimum or maximum storage value is required, but neither was provided";
        errors.required(&path.child("limits"), detail);
    }
    for name in resources {
        validate_amounts(limit, name, path, errors);
    }
}

/// What one resource's amounts are called in messages, lowest first: each is at most the next ones.
const ORDER: &[(&str, &str)] = &[
    ("min", "min"),
    ("defaultRequest", "default request"),
    ("default", "default"),
    ("max", "max"),
];

fn validate_amounts(limit: &Value, name: &str, path: &Path, errors: &mut Errors) {
    let amount = |list: &str| quantity_of(limit.sub(list).sub(name));
    for (index, (low, low_name)) in ORDER.iter().enumerate() {
        for (high, high_name) in &ORDER[index + 1..] {
            let (Some(lower), Some(higher)) = (amount(low), amount(high)) else {
                continue;
            };
            if lower <= higher {
                continue;
            }
            // The field that is told of: a default, if one of the two is.
            let field = if low.starts_with("default") || !high.starts_with("default") {
                low
            } else {
                high
            };
            let high_name = if (*low, *high) == ("defaultRequest", "default") {
                "default limit"
            } else {
                high_name
            };
            let detail =
                format!("{low_name} value {lower} is greater than {high_name} value {higher}");
            let shown = if field == low { lower } else { higher };
            errors.invalid(&path.child(field).key(name), shown.to_string(), detail);
        }
    }
    if let Some(ratio) = amount("maxLimitRequestRatio") {
        let list = path.child("maxLimitRequestRatio");
        let path = list.key(name);
        if ratio < Quantity::millis(1000) {
            errors.invalid(
                &path,
                ratio.to_string(),
                format!("ratio {ratio} is less than 1"),
            );
        }
        if let (Some(min), Some(max)) = (amount("min"), amount("max"))
            && !min.is_zero()
            && ratio.as_f64() > max.as_f64() / min.as_f64()
        {
            let detail = format!(
                "ratio {ratio} is greater than max/min = {:.6}",
                max.as_f64() / min.as_f64()
            );
            errors.invalid(&path, ratio.to_string(), detail);
        }
    }
    if let (Some(limit), Some(request)) = (amount("default"), amount("defaultRequest"))
        && !may_overcommit(name)
        && limit != request
    {
        let detail =
            format!("default value {limit} must equal to defaultRequest value {request} in {name}");
        errors.invalid(
            &path.child("defaultRequest").key(name),
            request.to_string(),
            detail,
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_containers_defaults_follow_from_its_limits() {
        let mut range = json!({"spec": {"limits": [{"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}}]}});
        RangeStrategy.default(&mut range);
        let limit = &range.sub("spec").items("limits")[0];
        assert_eq!(limit.sub("default"), &json!({"cpu": "2"}));
        assert_eq!(
            limit.sub("defaultRequest"),
            &json!({"cpu": "2", "memory": "1Mi"})
        );
    }

    #[test]
    fn limits_are_in_order() {
        let table = [
            (
                json!({"type": "Container", "min": {"cpu": "1"}, "max": {"cpu": "2"}}),
                "",
            ),
            (
                json!({"type": "Container", "min": {"cpu": "3"}, "max": {"cpu": "2"}}),
                "l.min[cpu]: Invalid value: \"3\": min value 3 is greater than max value 2",
            ),
            (
                json!({"type": "Container", "defaultRequest": {"cpu": "3"}, "default": {"cpu": "2"}}),
                "l.defaultRequest[cpu]: Invalid value: \"3\": default request value 3 is greater than default limit value 2",
            ),
            (
                json!({"type": "Pod", "default": {"cpu": "3"}}),
                "l.default: Forbidden: may not be specified when `type` is 'Pod'",
            ),
            (
                json!({"type": "PersistentVolumeClaim"}),
                "l.limits: Required value: either minimum or maximum storage value is required, but neither was provided",
            ),
        ];
        for (limit, expected) in table {
            let mut errors = Errors::new();
            validate_limit(&limit, &Path::root("l"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(found.join("; "), expected);
        }
    }
}
