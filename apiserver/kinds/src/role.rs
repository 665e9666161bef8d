//! Role (rbac.authorization.k8s.io/v1), and what it has in common with ClusterRole.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, selectors};
use keelson_objects::field::FieldError;
use keelson_objects::names::path_segment;
use serde_json::Value;

pub(super) const GROUP: &str = "rbac.authorization.k8s.io";

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "Role", "roles")
        .columns(columns())
        .strategy(RoleStrategy)
}

pub(super) fn columns() -> Vec<Column> {
    let created = Cell::Path(&["metadata", "creationTimestamp"]);
    vec![
        cells::name_column(),
        Column::new(
            "Created At",
            "date",
            "When the object was created.",
            created,
        ),
    ]
}

pub(super) struct RoleStrategy;

impl Strategy for RoleStrategy {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, context: &Context<'_>, role: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let path = Path::root("rules");
        for (index, rule) in role.items("rules").iter().enumerate() {
            validate_rule(
                rule,
                context.kind.namespaced(),
                &path.index(index),
                &mut errors,
            );
        }
        if role.present("aggregationRule") {
            let path = Path::root("aggregationRule");
            validate_aggregation(
                role.sub("aggregationRule"),
                &path.child("clusterRoleSelectors"),
                &mut errors,
            );
        }
        errors.into_vec()
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        path_segment(name)
    }
}

fn validate_rule(rule: &Value, namespaced: bool, path: &Path, errors: &mut Errors) {
    if rule.items("verbs").is_empty() {
        errors.required(
            &path.child("verbs"),
            "verbs must contain at least one value",
        );
    }
    let urls = rule.sub("nonResourceURLs");
    if !rule.items("nonResourceURLs").is_empty() {
        let path = path.child("nonResourceURLs");
        if namespaced {
            errors.invalid(
                &path,
                urls.clone(),
                "namespaced rules cannot apply to non-resource URLs",
            );
        }
        if ["apiGroups", "resources", "resourceNames"]
            .iter()
            .any(|field| !rule.items(field).is_empty())
        {
            let detail = "rules cannot apply to both regular resources and non-resource URLs";
            errors.invalid(&path, urls.clone(), detail);
        }
        return;
    }
    if rule.items("apiGroups").is_empty() {
        errors.required(
            &path.child("apiGroups"),
            "resource rules must supply at least one api group",
        );
    }
    if rule.items("resources").is_empty() {
        errors.required(
            &path.child("resources"),
            "resource rules must supply at least one resource",
        );
    }
}

fn validate_aggregation(rule: &Value, path: &Path, errors: &mut Errors) {
    let list = rule.items("clusterRoleSelectors");
    if list.is_empty() {
        errors.required(
            path,
            "at least one clusterRoleSelector required if aggregationRule is non-nil",
        );
    }
    for (index, selector) in list.iter().enumerate() {
        let path = path.index(index);
        selectors::validate(selector, &path, errors);
        if !selectors::is_parsable(selector) {
            errors.invalid(&path, selector.clone(), "invalid label selector.");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_are_about_resources_or_paths() {
        let validate = |rule: Value, namespaced| {
            let mut errors = Errors::new();
            validate_rule(
                &rule,
                namespaced,
                &Path::root("rules").index(0),
                &mut errors,
            );
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
        };
        let table = [
            (
                json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}),
                true,
                vec![],
            ),
            (
                json!({"verbs": ["get"], "nonResourceURLs": ["/x"]}),
                false,
                vec![],
            ),
            (
                json!({"apiGroups": [""], "resources": ["pods"]}),
                true,
                vec!["rules[0].verbs: Required value: verbs must contain at least one value"],
            ),
            (
                json!({"verbs": ["get"], "nonResourceURLs": ["/x"]}),
                true,
                vec![
                    r#"rules[0].nonResourceURLs: Invalid value: ["/x"]: namespaced rules cannot apply to non-resource URLs"#,
                ],
            ),
            (
                json!({"verbs": ["get"]}),
                true,
                vec![
                    "rules[0].apiGroups: Required value: resource rules must supply at least one api group",
                    "rules[0].resources: Required value: resource rules must supply at least one resource",
                ],
            ),
        ];
        for (rule, namespaced, expected) in table {
            assert_eq!(validate(rule.clone(), namespaced), expected, "{rule}");
        }
    }
}
