//! Comparing and merging tolerations (upstream's `pkg/util/tolerations`).

use apiserver_validation::fields::{Fields, same_as};
use serde_json::Value;

const TOLERATION: &str = "core.v1.Toleration";

/// Without those that say no more than another does. Of equal ones the first stays.
pub(super) fn merged(tolerations: &[Value]) -> Vec<Value> {
    let mut kept: Vec<Value> = Vec::new();
    for (index, toleration) in tolerations.iter().enumerate() {
        let before = kept.iter().any(|other| covers(other, toleration));
        let later = &tolerations[index + 1..];
        if !before
            && !later
                .iter()
                .any(|other| !same_as(TOLERATION, other, toleration) && covers(other, toleration))
        {
            kept.push(toleration.clone());
        }
    }
    kept
}

/// Whether whatever `less` tolerates, `more` tolerates as well, for as long.
pub(super) fn covers(more: &Value, less: &Value) -> bool {
    if same_as(TOLERATION, more, less) {
        return true;
    }
    let any_key = more.text("key").is_empty() && more.text("operator") == "Exists";
    if (more.text("key") != less.text("key") && !any_key)
        || !(more.text("effect").is_empty() || more.text("effect") == less.text("effect"))
    {
        return false;
    }
    if more.text("effect") == "NoExecute"
        && let Some(seconds) = more.int("tolerationSeconds")
        && less
            .int("tolerationSeconds")
            .is_none_or(|wanted| wanted > seconds)
    {
        return false;
    }
    match more.text("operator") {
        "Exists" => true,
        _ => {
            matches!(less.text("operator"), "" | "Equal")
                && less.text("value") == more.text("value")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_toleration_within_another_goes() {
        let all = json!({"operator": "Exists"});
        let one = json!({"key": "a", "operator": "Equal", "value": "b", "effect": "NoSchedule"});
        let short = json!({"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5});
        let long = json!({"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 9});
        assert_eq!(
            merged(&[one.clone(), all.clone()]),
            std::slice::from_ref(&all)
        );
        assert_eq!(merged(&[all.clone(), one.clone()]), [all]);
        assert_eq!(merged(&[short, long.clone()]), std::slice::from_ref(&long));
        assert_eq!(
            merged(&[one.clone(), long.clone(), one.clone()]),
            [one, long]
        );
    }
}
