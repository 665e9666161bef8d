//! ResourceQuota (core/v1): what the objects of a namespace may come to. `quota` holds them to it.

use std::collections::HashSet;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, names, quantity_of, resource_quantity};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

const COMPUTE: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
const OBJECTS: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
];
/// Scopes with what they can be used with: pods as such, or all that pods ask for.
const SCOPES: &[(&str, bool)] = &[
    ("BestEffort", false),
    ("NotBestEffort", true),
    ("Terminating", true),
    ("NotTerminating", true),
    ("PriorityClass", true),
    ("CrossNamespacePodAffinity", true),
    ("VolumeAttributesClass", true),
];

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new("", "v1", "ResourceQuota", "resourcequotas")
        .short_names(&["quota"])
        .columns(vec![
            cells::name_column(),
            column(
                "Request",
                "What may be requested, and how much of it is.",
                |quota, _| usage(quota, false).into(),
            ),
            column(
                "Limit",
                "What limits may come to, and how much of it they do.",
                |quota, _| usage(quota, true).into(),
            ),
            cells::age_column(),
        ])
        .subresource(Subresource::status())
        .strategy(QuotaStrategy)
}

/// `cpu: 1/4, pods: 2/10`.
fn usage(quota: &Value, limits: bool) -> String {
    let status = quota.sub("status");
    let mut hard: Vec<(&str, &str)> = status.entries("hard").collect();
    hard.retain(|(name, _)| name.starts_with("limits.") == limits);
    hard.sort_unstable();
    let used = |name: &str| status.sub("used").sub(name).as_str().unwrap_or("0");
    hard.iter()
        .map(|(name, hard)| format!("{name}: {}/{hard}", used(name)))
        .collect::<Vec<_>>()
        .join(", ")
}

struct QuotaStrategy;

impl Strategy for QuotaStrategy {
    fn prepare_for_create(&self, _context: &Context<'_>, quota: &mut Value) {
        quota.put("status", json!({}));
    }

    fn validate(&self, _context: &Context<'_>, quota: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (quota.sub("spec"), Path::root("spec"));
        validate_amounts(spec, "hard", &path, &mut errors);
        validate_scopes(spec, &path, &mut errors);
        validate_selector(spec, &path, &mut errors);
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        quota: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let [now, before] =
            [quota, old].map(|quota| quota.sub("spec").strings("scopes").collect::<HashSet<_>>());
        if now != before {
            errors.invalid(
                &Path::root("spec").child("scopes"),
                quota.at(&["spec", "scopes"]).clone(),
                "field is immutable",
            );
        }
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        quota: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        for list in ["hard", "used"] {
            validate_amounts(
                quota.sub("status"),
                list,
                &Path::root("status"),
                &mut errors,
            );
        }
        errors.into_vec()
    }
}

/// A resource that Kubernetes knows, or one with a domain.
pub(super) fn resource_name(name: &str, path: &Path, errors: &mut Errors) {
    errors.messages(path, name, names::qualified_name(name));
    if name != "storage" && !is_known(name) {
        errors.invalid(
            path,
            name,
            "must be a standard resource type or fully qualified",
        );
    }
}

fn is_known(name: &str) -> bool {
    let is_huge_pages = ["hugepages-", "requests.hugepages-"]
        .iter()
        .any(|start| name.starts_with(start));
    name.contains('/') || COMPUTE.contains(&name) || OBJECTS.contains(&name) || is_huge_pages
}

fn validate_amounts(holder: &Value, list: &str, path: &Path, errors: &mut Errors) {
    let path = path.child(list);
    for (name, amount) in holder.map(list).into_iter().flatten() {
        let path = path.key(name);
        errors.messages(&path, name, names::qualified_name(name));
        if !is_known(name) {
            errors.invalid(
                &path,
                name.as_str(),
                "must be a standard resource for quota",
            );
        }
        if let Some(amount) = quantity_of(amount) {
            resource_quantity(name, &amount, &path, errors);
        }
    }
}

/// None: no such scope.
fn fits(scope: &str, resource: &str) -> Option<bool> {
    let (_, has_amounts) = SCOPES.iter().find(|(known, _)| *known == scope)?;
    let is_pod = resource == "pods"
        || (*has_amounts && COMPUTE.contains(&resource) && resource != "requests.storage");
    let is_standard = COMPUTE.contains(&resource) || OBJECTS.contains(&resource);
    Some(match scope {
        "VolumeAttributesClass" => {
            !is_standard || matches!(resource, "persistentvolumeclaims" | "requests.storage")
        }
        _ => !is_standard || is_pod,
    })
}

const CONFLICTS: [[&str; 2]; 2] = [
    ["BestEffort", "NotBestEffort"],
    ["Terminating", "NotTerminating"],
];

fn validate_scopes(spec: &Value, path: &Path, errors: &mut Errors) {
    let path = path.child("scopes");
    let shown = || spec.sub("scopes").clone();
    let scopes: HashSet<&str> = spec.strings("scopes").collect();
    for scope in spec.strings("scopes") {
        if fits(scope, "").is_none() {
            errors.invalid(&path, shown(), "unsupported scope");
        }
        for (resource, _) in spec.map("hard").into_iter().flatten() {
            if fits(scope, resource) == Some(false) {
                errors.invalid(&path, shown(), "unsupported scope applied to resource");
            }
        }
    }
    if CONFLICTS
        .iter()
        .any(|pair| pair.iter().all(|scope| scopes.contains(scope)))
    {
        errors.invalid(&path, shown(), "conflicting scopes");
    }
}

fn validate_selector(spec: &Value, path: &Path, errors: &mut Errors) {
    let selector = path.child("scopeSelector");
    let path = selector.child("matchExpressions");
    let scopes = apiserver_validation::lists::texts(
        spec.sub("scopeSelector").items("matchExpressions"),
        "scopeName",
    );
    if CONFLICTS
        .iter()
        .any(|pair| pair.iter().all(|scope| scopes.contains(scope)))
    {
        errors.invalid(&path, spec.sub("scopes").clone(), "conflicting scopes");
    }
    for requirement in spec.sub("scopeSelector").items("matchExpressions") {
        let (scope, operator) = (requirement.text("scopeName"), requirement.text("operator"));
        if fits(scope, "").is_none() {
            errors.invalid(&path.child("scopeName"), scope, "unsupported scope");
        }
        for (resource, _) in spec.map("hard").into_iter().flatten() {
            if fits(scope, resource) == Some(false) {
                errors.invalid(
                    &path,
                    spec.sub("scopeSelector").clone(),
                    "unsupported scope applied to resource",
                );
            }
        }
        if !matches!(scope, "PriorityClass" | "VolumeAttributesClass")
            && fits(scope, "").is_some()
            && operator != "Exists"
        {
            let detail = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(&path.child("operator"), operator, detail);
        }
        let (values, values_path) = (requirement.items("values"), path.child("values"));
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.required(&values_path, detail);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "must be no value when `operator` is 'Exists' or 'DoesNotExist' for scope selector";
                errors.invalid(&values_path, values.to_vec(), detail);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.invalid(
                &path.child("operator"),
                other,
                "not a valid selector operator",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_are_shown_in_two_columns() {
        let status =
            json!({"hard": {"pods": "10", "cpu": "4", "limits.cpu": "8"}, "used": {"pods": "2"}});
        let quota = json!({ "status": status });
        assert_eq!(usage(&quota, false), "cpu: 0/4, pods: 2/10");
        assert_eq!(usage(&quota, true), "limits.cpu: 0/8");
    }

    #[test]
    fn quotas_are_validated() {
        let table = [
            (
                json!({"hard": {"pods": "10", "requests.cpu": "1", "count/jobs.batch": "3"}}),
                "",
            ),
            (
                json!({"hard": {"stars": "1"}}),
                "spec.hard[stars]: Invalid value: \"stars\": must be a standard resource for quota",
            ),
            (
                json!({"hard": {"pods": "1500m"}}),
                "spec.hard[pods]: Invalid value: \"1500m\": must be an integer",
            ),
            (json!({"scopes": ["Sometimes"]}), "unsupported scope"),
            (
                json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort"]}),
                "unsupported scope applied to resource",
            ),
            (
                json!({"scopes": ["Terminating", "NotTerminating"]}),
                "conflicting scopes",
            ),
            (
                json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In"}]}}),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
        ];
        for (spec, expected) in table {
            let mut errors = Errors::new();
            let path = Path::root("spec");
            validate_amounts(&spec, "hard", &path, &mut errors);
            validate_scopes(&spec, &path, &mut errors);
            validate_selector(&spec, &path, &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }
}
