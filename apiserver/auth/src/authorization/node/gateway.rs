//! What a node's gateway reads of Secrets: the copies of certificates and password files that the
//! gateway controller keeps.

use keelson_objects::keys;
use keelson_objects::selector::label::{self, Operator};

use super::Attributes;

/// Returns true for a list or watch in kube-system that selects only Secrets with the gateway's
/// label.
pub(super) fn watches_copies(request: &Attributes<'_>, label_selector: &str) -> bool {
    let has_label = |requirement: &label::Requirement| {
        requirement.key() == keys::GATEWAY && requirement.operator() == Operator::Exists
    };
    matches!(request.verb, "list" | "watch")
        && request.namespace == "kube-system"
        && request.subresource.is_empty()
        && label::parse(label_selector)
            .is_ok_and(|selector| selector.requirements().iter().any(has_label))
}
