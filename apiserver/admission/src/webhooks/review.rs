//! AdmissionReview: what a webhook is asked, and what its response says.

use apiserver_cluster::reach::Webhook;
use apiserver_pipeline::Attributes;
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_objects::status::{Reason, Status, StatusError};
use serde_json::{Value, json};

use super::super::asked::{admission_request, converted};

/// What a webhook that responded in order has said.
#[derive(Debug, PartialEq)]
pub struct Reply {
    pub warnings: Vec<String>,
    pub audit_annotations: Vec<(String, String)>,
    pub verdict: Verdict,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Allowed,
    /// A JSON patch in bytes.
    Changed(Vec<u8>),
    Denied(StatusError),
}

/// The question in JSON. `kind` is what the webhook knows the object as.
pub async fn question(
    attributes: &Attributes<'_>,
    kind: &Kind,
    version: &str,
    uid: &str,
) -> Result<Vec<u8>, StatusError> {
    let shown = |object: &Value| {
        converted(
            object.clone(),
            attributes.kind,
            kind,
            attributes.subresource,
        )
    };
    let mut request = admission_request(attributes, kind);
    request["uid"] = uid.into();
    request["object"] = shown(attributes.object).await?;
    request["oldObject"] = shown(attributes.old_object.unwrap_or(&Value::Null)).await?;
    let review = json!({
        "kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{version}"), "request": request,
    });
    Ok(serde_json::to_vec(&review).expect("a JSON value always serializes"))
}

/// Understands the response to the question `uid`.
///
/// # Errors
/// What is wrong with it, in upstream's words.
pub fn understand(
    body: &[u8],
    version: &str,
    uid: &str,
    hook: &str,
    may_change: bool,
) -> Result<Reply, String> {
    let review = Webhook::parse(body).map_err(|error| {
        format!("failed to call webhook: couldn't get version/kind; json parse error: {error}")
    })?;
    let invalid = |what: String| Err(format!("received invalid webhook response: {what}"));
    if !review.sub("response").is_object() {
        return invalid("webhook response was absent".to_owned());
    }
    let response = review.sub("response");
    if version == "v1" {
        if response.text("uid") != uid {
            return invalid(format!(
                "expected response.uid={uid:?}, got {:?}",
                response.text("uid")
            ));
        }
        let (given, kind) = (review.text("apiVersion"), review.text("kind"));
        if (given, kind) != ("admission.k8s.io/v1", "AdmissionReview") {
            let expected = "admission.k8s.io/v1, Kind=AdmissionReview";
            let given = if given.contains('/') {
                given.to_owned()
            } else {
                format!("/{given}")
            };
            return invalid(format!(
                "expected webhook response of {expected}, got {given}, Kind={kind}"
            ));
        }
    }
    let (patch, patch_type) = (response.text("patch"), response.text("patchType"));
    let has_type = response.present("patchType");
    match (may_change, patch.is_empty(), has_type) {
        (false, false, _) => {
            return invalid("validating webhook may not return response.patch".to_owned());
        }
        (false, true, true) => {
            return invalid("validating webhook may not return response.patchType".to_owned());
        }
        (true, false, false) if version == "v1" => {
            return invalid(
                "webhook returned response.patch but not response.patchType".to_owned(),
            );
        }
        (true, true, true) if version == "v1" => {
            return invalid(
                "webhook returned response.patchType but not response.patch".to_owned(),
            );
        }
        (true, false, true) if patch_type != "JSONPatch" => {
            return Err(format!("unsupported patch type {patch_type:?}"));
        }
        _ => {}
    }
    let verdict = if response.flag("allowed") != Some(true) {
        Verdict::Denied(denial(response.sub("status"), hook))
    } else if patch.is_empty() {
        Verdict::Allowed
    } else {
        let patch = BASE64_STANDARD.decode(patch);
        Verdict::Changed(
            patch
                .map_err(|error| format!("failed to call webhook: illegal base64 data: {error}"))?,
        )
    };
    let annotations = response.entries("auditAnnotations");
    Ok(Reply {
        warnings: response.strings("warnings").map(str::to_owned).collect(),
        audit_annotations: annotations
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        verdict,
    })
}

/// What the client gets to see of a denial: always a failure, and always who it was.
fn denial(status: &Value, hook: &str) -> StatusError {
    let by = format!("admission webhook {hook:?} denied the request");
    let explanation = [status.text("message"), status.text("reason")]
        .into_iter()
        .find(|text| !text.is_empty());
    let mut denial: Status =
        serde_json::from_value(status.clone()).unwrap_or_else(|_| Status::success());
    denial.status = "Failure".to_owned();
    denial.code = denial.code.max(400);
    denial.message = match explanation {
        Some(explanation) => format!("{by}: {explanation}"),
        None => format!("{by} without explanation"),
    };
    if denial.reason == Reason::Other {
        denial.reason = Reason::Unknown;
    }
    denial.into()
}

/// A webhook that does something cannot be asked about what is not done.
pub fn no_dry_run(hook: &str) -> StatusError {
    StatusError::bad_request(format!(
        "admission webhook {hook:?} does not support dry run"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn respond(response: Value) -> Vec<u8> {
        let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
        review.to_string().into_bytes()
    }

    #[test]
    fn responses_are_understood() {
        let read = |response: Value| understand(&respond(response), "v1", "7", "a.b.c", true);
        let verdict = |response: Value| read(response).map(|reply| reply.verdict);
        assert_eq!(
            verdict(json!({"uid": "7", "allowed": true})),
            Ok(Verdict::Allowed)
        );
        let patch = json!({"uid": "7", "allowed": true, "patchType": "JSONPatch", "patch": "W10="});
        assert_eq!(verdict(patch), Ok(Verdict::Changed(b"[]".to_vec())));
        let denied = |status: Value| match verdict(
            json!({"uid": "7", "allowed": false, "status": status}),
        ) {
            Ok(Verdict::Denied(error)) => (error.code(), error.reason(), error.to_string()),
            other => panic!("{other:?}"),
        };
        let by = r#"admission webhook "a.b.c" denied the request"#;
        assert_eq!(
            denied(Value::Null),
            (400, Reason::Unknown, format!("{by} without explanation"))
        );
        assert_eq!(
            denied(json!({"code": 403, "reason": "Forbidden", "message": "no"})),
            (403, Reason::Forbidden, format!("{by}: no"))
        );
        assert_eq!(
            denied(json!({"code": 200, "reason": "because"})),
            (400, Reason::Unknown, format!("{by}: because"))
        );
        let said = read(
            json!({"uid": "7", "allowed": true, "warnings": ["w"], "auditAnnotations": {"k": "v"}}),
        );
        let said = said.expect("an answer");
        assert_eq!(
            (said.warnings, said.audit_annotations),
            (vec!["w".into()], vec![("k".into(), "v".into())])
        );
    }

    #[test]
    fn what_is_no_response_is_told() {
        let table = [
            (
                b"<html>".to_vec(),
                "failed to call webhook: couldn't get version/kind; json parse error",
            ),
            (
                b"{}".to_vec(),
                "received invalid webhook response: webhook response was absent",
            ),
            (
                respond(json!({"uid": "8"})),
                r#"received invalid webhook response: expected response.uid="7", got "8""#,
            ),
            (
                br#"{"response": {"uid": "7"}}"#.to_vec(),
                "received invalid webhook response: expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=",
            ),
            (
                respond(json!({"uid": "7", "patch": "W10="})),
                "received invalid webhook response: validating webhook may not return response.patch",
            ),
        ];
        for (body, expected) in table {
            let told = understand(&body, "v1", "7", "a.b.c", false).expect_err("no answer");
            assert!(told.starts_with(expected), "{told}");
        }
        let typeless = respond(json!({"uid": "7", "allowed": true, "patch": "W10="}));
        assert!(understand(&typeless, "v1", "7", "a.b.c", true).is_err());
        assert!(understand(&typeless, "v1beta1", "", "a.b.c", true).is_ok());
    }
}
