//! Groups of Kubernetes itself: who defines an API in one says that it was approved, or that it was
//! not.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::Value;

const ANNOTATION: &str = "api-approved.kubernetes.io";
const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// What the annotation comes to, as a condition tells it.
#[derive(Debug, PartialEq, Eq)]
pub struct Approval {
    pub status: &'static str,
    pub reason: &'static str,
    pub message: String,
}

/// None: the group is anybody's.
pub fn of(group: &str, annotation: &str) -> Option<Approval> {
    let is_below = |owner| {
        group
            .strip_suffix(owner)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    if !is_below("k8s.io") && !is_below("kubernetes.io") {
        return None;
    }
    let needs = format!("protected groups must have approval annotation {ANNOTATION:?}");
    let (status, reason, message) = match annotation {
        "" => ("False", "MissingAnnotation", format!("{needs}, {SEE}")),
        text if text.starts_with("unapproved") => (
            "False",
            "UnapprovedAnnotation",
            format!("not approved: {text:?}"),
        ),
        text if is_link(text) => ("True", "ApprovedAnnotation", format!("approved in {text}")),
        _ => {
            let message = format!(
                "{needs} with either a URL or a reason starting with \"unapproved\", {SEE}"
            );
            ("False", "InvalidAnnotation", message)
        }
    };
    Some(Approval {
        status,
        reason,
        message,
    })
}

fn is_link(text: &str) -> bool {
    let host = text
        .split_once("://")
        .map(|(scheme, rest)| (scheme, rest.split('/').next().unwrap_or_default()));
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|character| character.is_ascii_alphanumeric() || "+-.".contains(character))
    };
    host.is_some_and(|(scheme, host)| {
        is_scheme(scheme) && !host.is_empty() && !text.contains(char::is_whitespace)
    })
}

/// `old` is what an update replaces: who was in the wrong before may stay so.
pub fn check(definition: &Value, old: Option<&Value>, errors: &mut Errors) {
    let annotation = |definition: &Value| {
        definition
            .sub("metadata")
            .sub("annotations")
            .text(ANNOTATION)
            .to_owned()
    };
    let group = definition.sub("spec").text("group");
    let given = annotation(definition);
    let Some(approval) = of(group, &given) else {
        return;
    };
    let before = old.and_then(|old| of(group, &annotation(old)));
    if before.is_some_and(|before| before.reason == approval.reason) {
        return;
    }
    let metadata = Path::root("metadata");
    let annotations = metadata.child("annotations");
    let path = annotations.key(ANNOTATION);
    match approval.reason {
        "MissingAnnotation" => errors.required(&path, approval.message),
        "InvalidAnnotation" => errors.invalid(&path, given, approval.message),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_kubernetes_need_a_word_of_approval() {
        let table = [
            ("example.com", "", None),
            ("notk8s.io", "", None),
            ("x.k8s.io", "", Some("MissingAnnotation")),
            (
                "k8s.io",
                "unapproved, for a test",
                Some("UnapprovedAnnotation"),
            ),
            (
                "a.kubernetes.io",
                "https://github.com/kubernetes/kubernetes/pull/1",
                Some("ApprovedAnnotation"),
            ),
            ("a.kubernetes.io", "yes", Some("InvalidAnnotation")),
        ];
        for (group, annotation, reason) in table {
            assert_eq!(
                of(group, annotation).map(|approval| approval.reason),
                reason,
                "{group} {annotation}"
            );
        }
    }
}
