//! What the two kinds of admission policies, and those of their bindings, have in common.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Kind};
use apiserver_validation::fields::Fields;
use serde_json::Value;

const GROUP: &str = "admissionregistration.k8s.io";

/// `parts` is what the column calls what the policy is made of.
pub fn of(kind: &'static str, resource: &'static str, parts: Column) -> Kind {
    let parameters =
        Cell::Read(|policy, _| parameter_kind(policy.at(&["spec", "paramKind"])).into());
    base(kind, resource).columns(vec![
        cells::name_column(),
        parts,
        Column::new(
            "ParamKind",
            "string",
            "Of which kind the policy's parameters are.",
            parameters,
        ),
        cells::age_column(),
    ])
}

pub fn binding_of(kind: &'static str, resource: &'static str) -> Kind {
    let parameters = Cell::Read(|binding, _| parameters(binding.at(&["spec", "paramRef"])).into());
    base(kind, resource).columns(vec![
        cells::name_column(),
        Column::new(
            "PolicyName",
            "string",
            "The policy that it binds.",
            Cell::Path(&["spec", "policyName"]),
        ),
        Column::new(
            "ParamRef",
            "string",
            "Where the policy's parameters are.",
            parameters,
        ),
        cells::age_column(),
    ])
}

fn base(kind: &'static str, resource: &'static str) -> Kind {
    Kind::new(GROUP, "v1", kind, resource)
        .cluster_scoped()
        .categories(&["api-extensions"])
        .with_generation()
}

fn parameter_kind(kind: &Value) -> String {
    if kind.is_null() {
        "<unset>".to_owned()
    } else {
        format!("{}/{}", kind.text("apiVersion"), kind.text("kind"))
    }
}

/// `namespace/name`, or the selector.
fn parameters(reference: &Value) -> String {
    match (reference.text("namespace"), reference.text("name")) {
        (_, "") if reference.present("selector") => cells::selector(reference.sub("selector")),
        (_, "") => "<unset>".to_owned(),
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_are_shown_by_their_reference() {
        let table = [
            (Value::Null, "<unset>"),
            (json!({"name": "a", "namespace": "b"}), "b/a"),
            (json!({"name": "a"}), "*/a"),
            (
                json!({"selector": {"matchLabels": {"app": "web"}}}),
                "app=web",
            ),
        ];
        for (reference, expected) in table {
            assert_eq!(parameters(&reference), expected);
        }
    }
}
