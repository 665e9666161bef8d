//! The field and label selectors of a SubjectAccessReview (KEP-4601), as the text that a request
//! would carry.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field;
use keelson_objects::selector::{field as by_field, label};
use serde_json::Value;

/// Requirements that cannot be parsed are left out, which asks for more rights and never for fewer.
pub(super) struct Selectors {
    pub field: String,
    pub label: String,
    /// For `status.evaluationError`.
    pub problems: Vec<String>,
}

impl Selectors {
    pub fn of(resource_attributes: &Value) -> Selectors {
        let mut problems = Vec::new();
        let mut read =
            |name: &str, is_valid: fn(&str) -> bool, text: fn(&Value) -> Option<String>| {
                let selector = resource_attributes.sub(name);
                let parts: Vec<Option<String>> = match selector.text("rawSelector") {
                    "" => selector.items("requirements").iter().map(text).collect(),
                    raw => vec![is_valid(raw).then(|| raw.to_owned())],
                };
                let valid: Vec<&str> = parts.iter().filter_map(Option::as_deref).collect();
                if valid.len() < parts.len() {
                    let extent = if valid.is_empty() {
                        "ignored"
                    } else {
                        "partially ignored"
                    };
                    problems.push(format!(
                        "spec.resourceAttributes.{name} {extent} due to parse error"
                    ));
                }
                valid.join(",")
            };
        let field = read(
            "fieldSelector",
            |raw| by_field::parse(raw).is_ok(),
            field_term,
        );
        let label = read("labelSelector", |raw| label::parse(raw).is_ok(), label_term);
        Selectors {
            field,
            label,
            problems,
        }
    }
}

fn field_term(requirement: &Value) -> Option<String> {
    let key = Some(requirement.text("key")).filter(|key| !key.contains([',', '=', '!', '\\']))?;
    let [Value::String(value)] = requirement.items("values") else {
        return None;
    };
    match requirement.text("operator") {
        "In" => Some(format!("{key}={}", by_field::escape(value))),
        "NotIn" => Some(format!("{key}!={}", by_field::escape(value))),
        _ => None,
    }
}

fn label_term(requirement: &Value) -> Option<String> {
    let operator = match requirement.text("operator") {
        "In" => label::Operator::In,
        "NotIn" => label::Operator::NotIn,
        "Exists" => label::Operator::Exists,
        "DoesNotExist" => label::Operator::DoesNotExist,
        _ => return None,
    };
    let (key, values) = (
        requirement.text("key").to_owned(),
        requirement.strings("values").map(str::to_owned).collect(),
    );
    label::Requirement::new(key, operator, values, &field::Path::root())
        .ok()
        .map(|parsed| parsed.to_string())
}

pub(super) fn validate(resource_attributes: &Value, path: &Path, errors: &mut Errors) {
    for name in ["fieldSelector", "labelSelector"]
        .into_iter()
        .filter(|name| resource_attributes.present(name))
    {
        let (selector, path) = (resource_attributes.sub(name), path.child(name));
        match (selector.text("rawSelector"), selector.items("requirements")) {
            ("", []) => {
                let detail =
                    format!("when {path} is specified, requirements or rawSelector is required");
                errors.required(&path.child("requirements"), detail);
            }
            ("", _) | (_, []) => {}
            (raw, _) => errors.invalid(
                &path.child("rawSelector"),
                raw,
                "may not specified at the same time as requirements",
            ),
        }
    }
}
