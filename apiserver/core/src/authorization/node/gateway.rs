//! What a node's gateway reads of Secrets: the copies of certificates and password files that the gateway controller keeps.

use keelson_objects::selector::label::{self, Operator};

use super::Attributes;

const LABEL: &str = "keelson.dev/gateway";

pub(super) fn watches_copies(asked: &Attributes<'_>, label_selector: &str) -> bool {
    let has_label = |it: &label::Requirement| it.key() == LABEL && it.operator() == Operator::Exists;
    matches!(asked.verb, "list" | "watch")
        && asked.namespace == "kube-system"
        && asked.subresource.is_empty()
        && label::parse(label_selector).is_ok_and(|selector| selector.requirements().iter().any(has_label))
}
