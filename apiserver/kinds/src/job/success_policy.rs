//! Which indexes are enough for a Job to succeed (KEP-3998).

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::Value;

use super::{indexes, is_indexed};

const RULES: usize = 20;
const INDEXES: usize = 64 * 1024;

pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let policy = spec.sub("successPolicy");
    if !is_indexed(spec) {
        errors.invalid(path, policy.clone(), "requires indexed completion mode");
        return;
    }
    let (rules, path) = (policy.items("rules"), path.child("rules"));
    if rules.is_empty() {
        errors.required(
            &path,
            "at least one rules must be specified when the successPolicy is specified",
        );
    }
    if rules.len() > RULES {
        errors.too_many(&path, rules.len(), RULES);
    }
    let completions = spec.int("completions").unwrap_or(0);
    for (index, rule) in rules.iter().enumerate() {
        validate_rule(rule, completions, &path.index(index), errors);
    }
}

fn validate_rule(rule: &Value, completions: i64, path: &Path, errors: &mut Errors) {
    let count = rule.int("succeededCount");
    let listed = rule
        .present("succeededIndexes")
        .then(|| rule.text("succeededIndexes"));
    if count.is_none() && listed.is_none() {
        errors.required(
            path,
            "at least one of succeededCount or succeededIndexes must be specified",
        );
    }
    let mut total = 0;
    if let Some(listed) = listed {
        let path = path.child("succeededIndexes");
        if listed.len() > INDEXES {
            errors.too_long(&path, INDEXES);
        }
        match indexes::count(listed, completions) {
            Ok(count) => total = count,
            Err(problem) => errors.invalid(
                &path,
                listed,
                format!("error parsing succeededIndexes: {problem}"),
            ),
        }
    }
    let Some(count) = count else { return };
    let path = path.child("succeededCount");
    errors.non_negative(&path, Some(count));
    if count > completions {
        let detail = format!(
            "must be less than or equal to {completions} (the number of specified completions)"
        );
        errors.invalid(&path, count, detail);
    }
    if listed.is_some() && count > total {
        let detail = format!(
            "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
        );
        errors.invalid(&path, count, detail);
    }
}
