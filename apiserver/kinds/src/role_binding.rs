//! RoleBinding (rbac.authorization.k8s.io/v1), and what it has in common with ClusterRoleBinding.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, same};
use apiserver_validation::{Errors, Path, names};
use keelson_objects::field::FieldError;
use keelson_objects::names::path_segment;
use serde_json::Value;

use super::role::GROUP;

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "RoleBinding", "rolebindings")
        .columns(columns())
        .strategy(BindingStrategy)
}

pub(super) fn columns() -> Vec<Column> {
    let role = |binding: &Value, _| {
        let role = binding.sub("roleRef");
        format!("{}/{}", role.text("kind"), role.text("name")).into()
    };
    vec![
        cells::name_column(),
        Column::new(
            "Role",
            "string",
            "The role that is given.",
            Cell::Read(role),
        ),
        cells::age_column(),
        Column::new(
            "Users",
            "string",
            "Users who have it.",
            Cell::Read(|binding, _| subjects(binding, "User")),
        )
        .wide(),
        Column::new(
            "Groups",
            "string",
            "Groups that have it.",
            Cell::Read(|binding, _| subjects(binding, "Group")),
        )
        .wide(),
        Column::new(
            "ServiceAccounts",
            "string",
            "Service accounts that have it.",
            Cell::Read(|binding, _| subjects(binding, "ServiceAccount")),
        )
        .wide(),
    ]
}

fn subjects(binding: &Value, kind: &str) -> Value {
    let subjects = binding
        .items("subjects")
        .iter()
        .filter(|subject| subject.text("kind") == kind);
    let shown = subjects.map(|subject| match kind {
        "ServiceAccount" => format!("{}/{}", subject.text("namespace"), subject.text("name")),
        _ => subject.text("name").to_owned(),
    });
    shown.collect::<Vec<_>>().join(", ").into()
}

pub(super) struct BindingStrategy;

impl Strategy for BindingStrategy {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, context: &Context<'_>, binding: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let namespaced = context.kind.namespaced();
        validate_role(binding.sub("roleRef"), namespaced, &mut errors);
        let path = Path::root("subjects");
        for (index, subject) in binding.items("subjects").iter().enumerate() {
            validate_subject(subject, namespaced, &path.index(index), &mut errors);
        }
        errors.into_vec()
    }

    /// Rejects a change of `roleRef`, so that a user who may grant one role cannot turn the binding
    /// into one for another.
    fn validate_update(
        &self,
        _context: &Context<'_>,
        binding: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let role = binding.sub("roleRef");
        if !same(role, old.sub("roleRef")) {
            errors.invalid(
                &Path::root("roleRef"),
                role.clone(),
                "cannot change roleRef",
            );
        }
        errors.into_vec()
    }

    fn validate_name(&self, name: &str, _prefix: bool) -> Vec<String> {
        path_segment(name)
    }
}

fn validate_role(role: &Value, namespaced: bool, errors: &mut Errors) {
    let path = Path::root("roleRef");
    if role.text("apiGroup") != GROUP {
        errors.not_supported(&path.child("apiGroup"), role.text("apiGroup"), &[GROUP]);
    }
    let kinds: &[&str] = if namespaced {
        &["Role", "ClusterRole"]
    } else {
        &["ClusterRole"]
    };
    if !kinds.contains(&role.text("kind")) {
        errors.not_supported_in_order(&path.child("kind"), role.text("kind"), kinds);
    }
    match role.text("name") {
        "" => errors.required(&path.child("name"), ""),
        name => errors.messages(&path.child("name"), name, path_segment(name)),
    }
}

fn validate_subject(subject: &Value, namespaced: bool, path: &Path, errors: &mut Errors) {
    let (name, group) = (subject.text("name"), subject.text("apiGroup"));
    if name.is_empty() {
        errors.required(&path.child("name"), "");
    }
    match subject.text("kind") {
        "ServiceAccount" => {
            if !name.is_empty() {
                errors.messages(&path.child("name"), name, names::subdomain(name, false));
            }
            if !group.is_empty() {
                errors.not_supported(&path.child("apiGroup"), group, &[""]);
            }
            if !namespaced && subject.text("namespace").is_empty() {
                errors.required(&path.child("namespace"), "");
            }
        }
        "User" | "Group" => {
            if group != GROUP {
                errors.not_supported(&path.child("apiGroup"), group, &[GROUP]);
            }
        }
        kind => errors.not_supported_in_order(
            &path.child("kind"),
            kind,
            &["ServiceAccount", "User", "Group"],
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn subjects_are_validated_by_their_kind() {
        let validate = |subject: &Value, namespaced| {
            let mut errors = Errors::new();
            validate_subject(
                subject,
                namespaced,
                &Path::root("subjects").index(0),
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
                json!({"kind": "User", "apiGroup": GROUP, "name": "a@b"}),
                false,
                vec![],
            ),
            (json!({"kind": "ServiceAccount", "name": "a"}), true, vec![]),
            (
                json!({"kind": "ServiceAccount", "name": "a"}),
                false,
                vec!["subjects[0].namespace: Required value"],
            ),
            (
                json!({"kind": "Robot", "name": "a"}),
                true,
                vec![
                    r#"subjects[0].kind: Unsupported value: "Robot": supported values: "ServiceAccount", "User", "Group""#,
                ],
            ),
        ];
        for (subject, namespaced, expected) in table {
            assert_eq!(validate(&subject, namespaced), expected, "{subject}");
        }
    }

    #[test]
    fn wide_columns_list_the_subjects() {
        let binding = json!({"subjects": [
            {"kind": "User", "name": "a"}, {"kind": "User", "name": "b"},
            {"kind": "ServiceAccount", "namespace": "x", "name": "c"}]});
        assert_eq!(subjects(&binding, "User"), "a, b");
        assert_eq!(subjects(&binding, "ServiceAccount"), "x/c");
        assert_eq!(subjects(&binding, "Group"), "");
    }
}
