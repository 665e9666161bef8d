//! Which nodes a pod may be on: the rules that the scheduler, the node agents and the controllers
//! have to agree about.

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, Taint, Toleration};

/// Whether the toleration covers the taint. An empty effect or key stands for all of them.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let means = |wanted: &Option<String>, present: &str| {
        wanted
            .as_deref()
            .is_none_or(|wanted| wanted.is_empty() || wanted == present)
    };
    let wanted = toleration.value.as_deref().unwrap_or_default();
    let present = taint.value.as_deref().unwrap_or_default();
    means(&toleration.effect, &taint.effect)
        && means(&toleration.key, &taint.key)
        && match toleration.operator.as_deref().unwrap_or_default() {
            "" | "Equal" => wanted == present,
            "Exists" => true,
            // The taint's value is compared with the toleration's (KEP-5471).
            "Gt" => numbers(present, wanted).is_some_and(|(present, limit)| present > limit),
            "Lt" => numbers(present, wanted).is_some_and(|(present, limit)| present < limit),
            _ => false,
        }
}

/// Whether the term means the node with this name and these labels. A term without any requirement
/// means none.
pub fn matches_term<'n>(
    term: &NodeSelectorTerm,
    name: Option<&'n str>,
    label: impl Fn(&str) -> Option<&'n str>,
) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    let field = |key: &str| name.filter(|_| key == "metadata.name");
    !(expressions.is_empty() && fields.is_empty())
        && expressions
            .iter()
            .all(|requirement| holds(requirement, label(&requirement.key)))
        && fields
            .iter()
            .all(|requirement| holds(requirement, field(&requirement.key)))
}

fn holds(requirement: &NodeSelectorRequirement, present: Option<&str>) -> bool {
    let values = requirement.values.as_deref().unwrap_or_default();
    let is_listed = present.is_some_and(|present| values.iter().any(|value| value == present));
    let numbers = || numbers(present?, values.first()?);
    match requirement.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => present.is_some(),
        "DoesNotExist" => present.is_none(),
        "Gt" => numbers().is_some_and(|(present, limit)| present > limit),
        "Lt" => numbers().is_some_and(|(present, limit)| present < limit),
        _ => false,
    }
}

fn numbers(present: &str, limit: &str) -> Option<(i64, i64)> {
    Some((present.parse().ok()?, limit.parse().ok()?))
}
