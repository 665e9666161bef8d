//! SubjectAccessReview, LocalSubjectAccessReview and SelfSubjectAccessReview: may they, or I, do
//! this?

use std::sync::Arc;

use apiserver_auth::authorization::{Outcome, Verdict};
use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::user::User;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use async_trait::async_trait;
use keelson_objects::field::FieldError;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::selectors::{self, Selectors};
use super::{respond, validated};

/// Whose rights may be asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whose {
    Anybodys,
    /// Anybody's in one namespace.
    Local,
    Own,
}

pub(super) struct ReviewAccess(pub Whose);

#[async_trait]
impl Exchange for ReviewAccess {
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        mut review: Value,
    ) -> Result<Reply, StatusError> {
        if self.0 == Whose::Local {
            fill_namespace(&mut review, &request.namespace)?;
        }
        validated(request, validate(self.0, &review))?;
        let spec = review.sub("spec");
        let user = match self.0 {
            Whose::Own => request.user.clone(),
            _ => Arc::new(user_of(spec)),
        };
        let (resource, path) = (
            spec.sub("resourceAttributes"),
            spec.sub("nonResourceAttributes"),
        );
        let selectors = Selectors::of(resource);
        let info = RequestInfo {
            verb: if path.is_null() {
                resource.text("verb")
            } else {
                path.text("verb")
            },
            group: resource.text("group"),
            version: Some(resource.text("version"))
                .filter(|version| !version.is_empty())
                .unwrap_or("*"),
            resource: resource.text("resource"),
            subresource: resource.text("subresource"),
            namespace: resource.text("namespace"),
            name: resource.text("name").into(),
            field_selector: &selectors.field,
            label_selector: &selectors.label,
            path: path.text("path"),
        };
        let status = status(&cluster.evaluate(&user, &info).await, &selectors.problems);
        Ok(respond(review, status))
    }
}

fn status(outcome: &Outcome, problems: &[String]) -> Value {
    let errors: Vec<&str> = outcome
        .error
        .iter()
        .chain(problems)
        .map(String::as_str)
        .collect();
    let mut status = json!({ "allowed": outcome.is_allowed() });
    status.put("denied", (outcome.verdict == Verdict::Deny).then_some(true));
    status.put("reason", outcome.reason.as_deref());
    status.put(
        "evaluationError",
        (!errors.is_empty()).then(|| errors.join("; ")),
    );
    status
}

fn user_of(spec: &Value) -> User {
    let extra = spec.map("extra").into_iter().flatten();
    let texts = |values: &Value| {
        values
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    User {
        name: spec.text("user").to_owned(),
        uid: spec.text("uid").to_owned(),
        groups: spec.strings("groups").map(str::to_owned).collect(),
        extra: extra
            .map(|(key, values)| (key.to_lowercase(), texts(values)))
            .collect(),
    }
}

fn fill_namespace(review: &mut Value, namespace: &str) -> Result<(), StatusError> {
    let metadata = review.object("metadata");
    metadata.put_if_absent("namespace", namespace);
    match metadata.text("namespace") == namespace {
        true => Ok(()),
        false => Err(StatusError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        )),
    }
}

/// Upstream's rules for the three kinds.
fn validate(whose: Whose, review: &Value) -> Vec<FieldError> {
    let mut errors = Errors::new();
    let (spec, root) = (review.sub("spec"), Path::root("spec"));
    let (resource, path) = (
        spec.sub("resourceAttributes"),
        spec.sub("nonResourceAttributes"),
    );
    if !resource.is_null() && !path.is_null() {
        let detail = "cannot be specified in combination with resourceAttributes";
        errors.invalid(&root.child("nonResourceAttributes"), path.clone(), detail);
    }
    if resource.is_null() && path.is_null() {
        let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        errors.invalid(&root.child("resourceAttributes"), Value::Null, detail);
    }
    selectors::validate(resource, &root.child("resourceAttributes"), &mut errors);
    if whose != Whose::Own && spec.text("user").is_empty() && spec.items("groups").is_empty() {
        errors.invalid(
            &root.child("user"),
            "",
            "at least one of user or group must be specified",
        );
    }
    let metadata = review.map("metadata").into_iter().flatten();
    let mut set = metadata.filter(|(name, value)| {
        let is_allowed = name.as_str() == "managedFields"
            || (whose == Whose::Local && name.as_str() == "namespace");
        !is_allowed && !value.is_null()
    });
    if whose != Whose::Own && set.next().is_some() {
        let detail = if whose == Whose::Local {
            "must be empty except for namespace"
        } else {
            "must be empty"
        };
        errors.invalid(
            &Path::root("metadata"),
            review.sub("metadata").clone(),
            detail,
        );
    }
    if whose == Whose::Local {
        if !resource.is_null()
            && resource.text("namespace") != review.sub("metadata").text("namespace")
        {
            let namespace = resource.text("namespace");
            errors.invalid(
                &Path::root("spec.resourceAttributes.namespace"),
                namespace,
                "must match metadata.namespace",
            );
        }
        if !path.is_null() {
            let detail = "disallowed on this kind of request";
            errors.invalid(
                &Path::root("spec.nonResourceAttributes"),
                path.clone(),
                detail,
            );
        }
    }
    errors.into_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_review_asks_one_thing_about_somebody() {
        let pods = json!({ "verb": "get", "resource": "pods", "namespace": "a" });
        let path = json!({ "verb": "get", "path": "/metrics" });
        let both = json!({ "spec": { "user": "x", "resourceAttributes": pods, "nonResourceAttributes": path } });
        let own = json!({ "spec": { "resourceAttributes": pods } });
        let local = |namespace: &str| json!({ "metadata": { "namespace": namespace }, "spec": { "user": "x", "resourceAttributes": pods } });
        let table = [
            (Whose::Own, own.clone(), vec![]),
            (Whose::Anybodys, own, vec!["spec.user"]),
            (Whose::Anybodys, both, vec!["spec.nonResourceAttributes"]),
            (Whose::Own, json!({}), vec!["spec.resourceAttributes"]),
            (Whose::Local, local("a"), vec![]),
            (
                Whose::Local,
                local("b"),
                vec!["spec.resourceAttributes.namespace"],
            ),
            (Whose::Anybodys, local("a"), vec!["metadata"]),
        ];
        for (whose, review, expected) in table {
            let errors = validate(whose, &review);
            let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(fields, expected, "{whose:?} {review}");
        }
    }
}
