//! What no audit event holds, whatever the policy says: the values of Secrets, and tokens.

use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::request_info::RequestInfo;

const HIDDEN: &str = "(hidden)";
pub(super) const NO_MESSAGE: &str = "(the message is left out, since it may quote the request)";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holds {
    Secrets,
    Tokens,
}

impl Holds {
    pub fn of(info: &RequestInfo<'_>) -> Option<Holds> {
        match (info.group, info.resource, info.subresource) {
            ("", "secrets", _) => Some(Holds::Secrets),
            ("", "serviceaccounts", "token") | ("authentication.k8s.io", "tokenreviews", _) => {
                Some(Holds::Tokens)
            }
            _ => None,
        }
    }
}

/// Hides the values in a body of a request or a response. A Secret that was sent to another
/// resource is one all the same.
pub(super) fn hide(body: &mut Value, holds: Option<Holds>) {
    if holds == Some(Holds::Tokens) {
        for pointer in ["/spec/token", "/status/token"] {
            body.pointer_mut(pointer).into_iter().for_each(hide_all);
        }
    } else if body["kind"] == "Secret" || (holds.is_some() && !is_about_a_request(body)) {
        hide_secret(body);
    }
}

fn is_about_a_request(body: &Value) -> bool {
    (body["kind"] == "Status" || body["kind"] == "DeleteOptions")
        && body["data"].is_null()
        && body["stringData"].is_null()
}

/// Redacts a Secret, a list of Secrets, or a patch of one. The body need not be valid, so only what
/// is known to be harmless stays.
fn hide_secret(body: &mut Value) {
    match body {
        Value::Array(items) => items.iter_mut().for_each(hide_secret),
        Value::Object(members) => {
            for (name, value) in members {
                match (name.as_str(), value) {
                    ("apiVersion" | "kind" | "type" | "op" | "path" | "from", Value::String(_)) => {
                    }
                    ("immutable", Value::Bool(_)) => {}
                    ("items", items) => hide_secret(items),
                    // Tools copy whole objects into annotations.
                    ("metadata", Value::Object(metadata)) => {
                        let is_free =
                            |name: &str| matches!(name, "annotations" | "data" | "stringData");
                        metadata
                            .iter_mut()
                            .filter(|(name, _)| is_free(name))
                            .for_each(|(_, value)| hide_all(value));
                    }
                    (_, value) => hide_all(value),
                }
            }
        }
        other => hide_all(other),
    }
}

/// The keys of a map stay, and so does the null by which a patch removes one.
fn hide_all(value: &mut Value) {
    match value {
        Value::Null => {}
        Value::Object(members) => members
            .values_mut()
            .filter(|it| !it.is_null())
            .for_each(|it| *it = HIDDEN.into()),
        other => *other = HIDDEN.into(),
    }
}

/// Whether the error of a write repeats a part of a body that could not be decoded.
pub(super) fn quotes_body(error: &StatusError) -> bool {
    let mut causes = error
        .status()
        .details
        .iter()
        .flat_map(|details| &details.causes);
    error.code() == 400 || causes.any(|cause| cause.field == "patch")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_go_from_every_form_of_body_and_names_stay() {
        let secret = json!({ "kind": "Secret", "metadata": { "name": "kept", "annotations": { "a": "mark" } },
            "data": { "kept": "mark" }, "stringData": { "a": { "mark": 1 } }, "strngData": ["mark"] });
        let table = [
            (secret.clone(), None),
            (
                json!({ "kind": "SecretList", "items": [secret] }),
                Some(Holds::Secrets),
            ),
            (
                json!([{ "op": "add", "path": "/data/kept", "value": "mark" }, "mark"]),
                Some(Holds::Secrets),
            ),
            (
                json!({ "kind": "Status", "stringData": { "kept": "mark" } }),
                Some(Holds::Secrets),
            ),
            (
                json!({ "kind": "DeleteOptions", "propagationPolicy": "kept" }),
                Some(Holds::Secrets),
            ),
            (
                json!({ "spec": { "audiences": ["kept"] }, "status": { "token": "mark" } }),
                Some(Holds::Tokens),
            ),
            (
                json!({ "kind": "ConfigMap", "data": { "a": "kept" } }),
                None,
            ),
        ];
        for (mut body, holds) in table {
            hide(&mut body, holds);
            let text = body.to_string();
            assert!(text.contains("kept") && !text.contains("mark"), "{text}");
        }
    }
}
