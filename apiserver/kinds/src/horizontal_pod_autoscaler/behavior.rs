//! How fast it may scale, up and down.

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, non_negative_quantity, quantity_of};
use serde_json::{Value, json};

const MAX_PERIOD: i64 = 1800;
const MAX_WINDOW: i64 = 3600;

/// Fills in the defaults of both directions, even if `behavior` names only one. The stabilization
/// window for scaling down is left to the controller.
pub fn default(behavior: &mut Value) {
    let double = json!({ "type": "Percent", "value": 100, "periodSeconds": 15 });
    let four = json!({ "type": "Pods", "value": 4, "periodSeconds": 15 });

    let up = behavior.object("scaleUp");
    up.put_if_absent("stabilizationWindowSeconds", 0);
    up.put_if_absent("selectPolicy", "Max");
    up.put_if_absent("policies", json!([four, double]));
    let down = behavior.object("scaleDown");
    down.put_if_absent("selectPolicy", "Max");
    down.put_if_absent("policies", json!([double]));
}

pub fn validate(behavior: &Value, path: &Path, errors: &mut Errors) {
    for direction in ["scaleUp", "scaleDown"]
        .into_iter()
        .filter(|direction| behavior.present(direction))
    {
        rules(behavior.sub(direction), &path.child(direction), errors);
    }
}

fn rules(rules: &Value, path: &Path, errors: &mut Errors) {
    if let Some(window) = rules.int("stabilizationWindowSeconds") {
        let path = path.child("stabilizationWindowSeconds");
        match window {
            ..0 => errors.invalid(&path, window, "must be greater than or equal to zero"),
            0..=MAX_WINDOW => {}
            _ => errors.invalid(
                &path,
                window,
                format!("must be less than or equal to {MAX_WINDOW}"),
            ),
        }
    }
    const SELECTIONS: &[&str] = &["Disabled", "Max", "Min"];
    let selection = rules.text("selectPolicy");
    if rules.present("selectPolicy") && !SELECTIONS.contains(&selection) {
        errors.not_supported(&path.child("selectPolicy"), selection, SELECTIONS);
    }
    let policies = rules.items("policies");
    if policies.is_empty() {
        errors.required(&path.child("policies"), "must specify at least one Policy");
    }
    for (index, limit) in policies.iter().enumerate() {
        policy(limit, &path.child("policies").index(index), errors);
    }
    if let Some(tolerance) = quantity_of(rules.sub("tolerance")) {
        non_negative_quantity(&tolerance, &path.child("tolerance"), errors);
    }
}

fn policy(policy: &Value, path: &Path, errors: &mut Errors) {
    const TYPES: &[&str] = &["Percent", "Pods"];
    if !TYPES.contains(&policy.text("type")) {
        errors.not_supported(&path.child("type"), policy.text("type"), TYPES);
    }
    for field in ["value", "periodSeconds"] {
        let number = policy.int(field).unwrap_or(0);
        if number <= 0 {
            errors.invalid(&path.child(field), number, "must be greater than zero");
        } else if field == "periodSeconds" && number > MAX_PERIOD {
            errors.invalid(
                &path.child(field),
                number,
                format!("must be less than or equal to {MAX_PERIOD}"),
            );
        }
    }
}
