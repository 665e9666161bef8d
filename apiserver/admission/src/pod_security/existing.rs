//! What a namespace's new standard would have refused of the pods that are there. They stay.

use std::collections::BTreeMap;

use keelson_objects::meta;
use serde_json::Value;

use super::checks;
use super::labels::Standard;
use super::pod::{Pod, counted};

/// Upstream's number: labelling a namespace is bounded work.
const MAX_PODS: usize = 3000;

/// One warning for all pods that fail the same checks. `pods` come in the order of their names; an
/// exempt one is null.
pub fn warnings(
    namespace: &str,
    standard: Standard,
    pods: impl ExactSizeIterator<Item = Value>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if pods.len() > MAX_PODS {
        let all = pods.len();
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {MAX_PODS} of {all} existing pods"
        ));
    }
    let mut by_reasons: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pod in pods.take(MAX_PODS).filter(Value::is_object) {
        let reasons: Vec<&str> = checks::violations(standard, &Pod::of(&pod))
            .iter()
            .map(|found| found.reason)
            .collect();
        if !reasons.is_empty() {
            by_reasons
                .entry(reasons.join(", "))
                .or_default()
                .push(meta::name(&pod).to_owned());
        }
    }
    if !by_reasons.is_empty() {
        warnings.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
        ));
    }
    let lines = by_reasons
        .iter()
        .map(|(reasons, names)| match names.len() - 1 {
            0 => format!("{}: {reasons}", names[0]),
            others => format!(
                "{} (and {others} {}): {reasons}",
                names[0],
                counted("other pod", others)
            ),
        });
    let mut lines: Vec<String> = lines.collect();
    lines.sort_unstable();
    warnings.extend(lines);
    warnings
}
