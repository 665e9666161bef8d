//! A default must be what an object could have there.

use apiserver_expressions::rules::evaluate_default;
use apiserver_schema::structural::Schema;
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::Value;

/// `schema` is structural.
pub fn check(schema: &Value, path: &Path, errors: &mut Errors) {
    let mut budget = keelson_cel::RUNTIME_BUDGET;
    check_within(schema, path, &mut budget, errors);
}

fn check_within(schema: &Value, path: &Path, budget: &mut u64, errors: &mut Errors) {
    if let Some(default) = schema.get("default").filter(|default| !default.is_null()) {
        let path = path.child("default");
        let model = Schema::read(Some(schema));
        if !model.prune_value(&mut default.clone()).is_empty() {
            errors.invalid(&path, default.clone(), "must not have unknown fields");
        }
        let found = model.validate(default, None, &path.to_string());
        errors.extend(if found.is_empty() {
            evaluate_default(&model, default, &path, budget)
        } else {
            found
        });
    }
    let items = schema.sub("items");
    if items.is_object() {
        check_within(items, &path.child("items"), budget, errors);
    }
    for (name, property) in schema.map("properties").into_iter().flatten() {
        check_within(
            property,
            &path.child("properties").key(name),
            budget,
            errors,
        );
    }
}
