//! The SubjectAccessReview that a webhook is sent, and what its response means.

use apiserver_registry::user::User;
use apiserver_validation::fields::FieldsMut;
use keelson_objects::selector::label::Operator;
use keelson_objects::selector::{field, label};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::authorization::{Outcome, Verdict};
use crate::request_info::RequestInfo;

/// The API version of the SubjectAccessReview that a webhook gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub(in crate::authorization) enum Version {
    V1,
    V1beta1,
}

/// Builds the spec of a v1 SubjectAccessReview with its empty fields, as match conditions see it.
pub(super) fn spec(user: &User, info: &RequestInfo<'_>) -> Value {
    let mut spec =
        json!({ "user": user.name, "groups": user.groups, "uid": user.uid, "extra": user.extra });
    if !info.path.is_empty() {
        spec.put(
            "nonResourceAttributes",
            json!({ "path": info.path, "verb": info.verb }),
        );
        return spec;
    }
    let mut resource = json!({
        "namespace": info.namespace, "verb": info.verb, "group": info.group, "version": info.version,
        "resource": info.resource, "subresource": info.subresource, "name": info.name,
    });
    let selectors = [
        ("fieldSelector", field_requirements(info.field_selector)),
        ("labelSelector", label_requirements(info.label_selector)),
    ];
    for (name, requirements) in selectors
        .into_iter()
        .filter(|(_, requirements)| !requirements.is_empty())
    {
        resource.put(name, json!({ "requirements": requirements }));
    }
    spec.put("resourceAttributes", resource);
    spec
}

/// Converts a field selector to a review's requirements. An invalid selector gives none, so that
/// the webhook is asked about more than is requested (KEP-4601).
fn field_requirements(selector: &str) -> Vec<Value> {
    let Ok(selector) = field::parse(selector) else {
        return Vec::new();
    };
    let requirement = |term: &field::Term| {
        let operator = if term.equal { "In" } else { "NotIn" };
        json!({ "key": term.field, "operator": operator, "values": [term.value] })
    };
    selector.terms().iter().map(requirement).collect()
}

/// Converts a label selector to a review's requirements, leaving out what is invalid or cannot be
/// expressed.
fn label_requirements(selector: &str) -> Vec<Value> {
    let Ok(selector) = label::parse(selector) else {
        return Vec::new();
    };
    let requirement = |requirement: &label::Requirement| {
        let operator = match requirement.operator() {
            Operator::In | Operator::Equals | Operator::DoubleEquals => "In",
            Operator::NotIn | Operator::NotEquals => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(
            json!({ "key": requirement.key(), "operator": operator, "values": requirement.values() }),
        )
    };
    selector
        .requirements()
        .iter()
        .filter_map(requirement)
        .collect()
}

/// Wraps a spec in a SubjectAccessReview of the given version.
pub(super) fn request(mut spec: Value, version: Version) -> Value {
    omit_empty(&mut spec);
    let api_version = match version {
        Version::V1 => "authorization.k8s.io/v1",
        Version::V1beta1 => {
            let groups = spec.remove_field("groups");
            spec.put("group", groups);
            "authorization.k8s.io/v1beta1"
        }
    };
    json!({
        "kind": "SubjectAccessReview", "apiVersion": api_version, "metadata": {}, "spec": spec,
        "status": { "allowed": false },
    })
}

/// Removes empty strings, lists and objects from all fields, like Go's `omitempty`.
fn omit_empty(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.retain(|_, field| {
            omit_empty(field);
            field != "" && *field != json!([]) && *field != json!({})
        }),
        Value::Array(items) => items.iter_mut().for_each(omit_empty),
        _ => {}
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

#[derive(Deserialize)]
struct Response {
    status: Status,
}

/// Parses the webhook's response. One that both allows and denies counts as a denial.
///
/// # Errors
///
/// Fails if the body is not a SubjectAccessReview, and the failure policy then applies.
pub(super) fn outcome(body: &[u8]) -> Result<Outcome, String> {
    let Response { status } = serde_json::from_slice(body)
        .map_err(|error| format!("the webhook's response is not a SubjectAccessReview: {error}"))?;
    let reason = status.reason.unwrap_or_default();
    Ok(
        match (status.allowed == Some(true), status.denied == Some(true)) {
            (true, true) => Outcome {
                error: Some(
                    "webhook subject access review returned both allow and deny response"
                        .to_owned(),
                ),
                ..Outcome::new(Verdict::Deny, &reason)
            },
            (false, true) => Outcome::new(Verdict::Deny, &reason),
            (true, false) => Outcome::new(Verdict::Allow, &reason),
            (false, false) => Outcome::new(Verdict::NoOpinion, &reason),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_yes_allows() {
        let table = [
            (r#"{"status": {"allowed": true}}"#, Some(Verdict::Allow)),
            (
                r#"{"status": {"allowed": false, "reason": null}}"#,
                Some(Verdict::NoOpinion),
            ),
            (r#"{"status": {"denied": true}}"#, Some(Verdict::Deny)),
            (
                r#"{"status": {"allowed": true, "denied": true}}"#,
                Some(Verdict::Deny),
            ),
            (r#"{"status": {"allowed": "true"}}"#, None),
            (r#"{"kind": "Status", "status": "Success"}"#, None),
            ("<html>", None),
        ];
        for (body, expected) in table {
            assert_eq!(
                outcome(body.as_bytes()).ok().map(|outcome| outcome.verdict),
                expected,
                "{body}"
            );
        }
    }
}
