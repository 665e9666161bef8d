//! The rules of a Job's spec, which hold for a CronJob's template too.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names};
use serde_json::Value;

use super::{failure_policy, is_indexed, success_policy};
use crate::pod::template;

const MAX_PARALLEL: i64 = 100_000;
const MAX_FAILED_INDEXES: i64 = 100_000;
/// With more completions than this, and retries counted for each index, less may be under way or
/// fail.
const MANY_COMPLETIONS: i64 = 100_000;
const MAX_PARALLELISM_OF_LARGE_JOB: i64 = 10_000;
const MANAGER: usize = 63;
const COUNTS: &[&str] = &[
    "parallelism",
    "completions",
    "activeDeadlineSeconds",
    "backoffLimit",
    "ttlSecondsAfterFinished",
    "backoffLimitPerIndex",
    "maxFailedIndexes",
];

pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    for field in COUNTS {
        errors.non_negative(&path.child(field), spec.int(field));
    }
    if spec.present("maxFailedIndexes") && !spec.present("backoffLimitPerIndex") {
        errors.required(
            &path.child("backoffLimitPerIndex"),
            "when maxFailedIndexes is specified",
        );
    }
    if spec.present("managedBy") {
        let (manager, path) = (spec.text("managedBy"), path.child("managedBy"));
        names::domain_prefixed_path(manager, &path, errors);
        if manager.len() > MANAGER {
            errors.too_long(&path, MANAGER);
        }
    }
    let mode = spec.text("completionMode");
    if spec.present("completionMode") && !["NonIndexed", "Indexed"].contains(&mode) {
        errors.not_supported_in_order(
            &path.child("completionMode"),
            mode,
            &["NonIndexed", "Indexed"],
        );
    }
    if is_indexed(spec) {
        validate_indexed(spec, path, errors);
    } else {
        for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
            if let Some(value) = spec.int(field) {
                errors.invalid(
                    &path.child(field),
                    value,
                    "requires indexed completion mode",
                );
            }
        }
    }
    if spec.present("podFailurePolicy") {
        failure_policy::validate(spec, &path.child("podFailurePolicy"), errors);
    }
    if spec.present("successPolicy") {
        success_policy::validate(spec, &path.child("successPolicy"), errors);
    }
    validate_replacement(spec, &path.child("podReplacementPolicy"), errors);
    template::validate(spec.sub("template"), &path.child("template"), errors);
    validate_restart(spec, path, errors);
}

fn validate_indexed(spec: &Value, path: &Path, errors: &mut Errors) {
    let (completions, parallelism, failed) = (
        spec.int("completions"),
        spec.int("parallelism"),
        spec.int("maxFailedIndexes"),
    );
    let (parallelism_path, failed_path) =
        (path.child("parallelism"), path.child("maxFailedIndexes"));
    let mut at_most = |value: Option<i64>, limit: i64, path: &Path, rest: &str| {
        if let Some(value) = value.filter(|value| *value > limit) {
            errors.invalid(
                path,
                value,
                format!("must be less than or equal to {limit}{rest}"),
            );
        }
    };
    at_most(
        parallelism,
        MAX_PARALLEL,
        &parallelism_path,
        " when completion mode is Indexed",
    );
    at_most(failed, MAX_FAILED_INDEXES, &failed_path, "");
    let is_large = completions.is_some_and(|completions| completions > MANY_COMPLETIONS);
    let is_large = is_large && spec.present("backoffLimitPerIndex");
    if is_large {
        let rest = format!(
            " when completions are above {MANY_COMPLETIONS} and used with backoff limit per index"
        );
        at_most(
            parallelism,
            MAX_PARALLELISM_OF_LARGE_JOB,
            &parallelism_path,
            &rest,
        );
        at_most(failed, MAX_PARALLELISM_OF_LARGE_JOB, &failed_path, &rest);
    }
    if is_large && failed.is_none() {
        errors.required(
            &failed_path,
            format!("must be specified when completions is above {MANY_COMPLETIONS}"),
        );
    }
    match (completions, failed) {
        (None, _) => errors.required(
            &path.child("completions"),
            "when completion mode is Indexed",
        ),
        (Some(completions), Some(failed)) if failed > completions => {
            errors.invalid(
                &failed_path,
                failed,
                "must be less than or equal to completions",
            );
        }
        _ => {}
    }
}

fn validate_replacement(spec: &Value, path: &Path, errors: &mut Errors) {
    if !spec.present("podReplacementPolicy") {
        return;
    }
    let known: &[&str] = if spec.present("podFailurePolicy") {
        &["Failed"]
    } else {
        &["Failed", "TerminatingOrFailed"]
    };
    let policy = spec.text("podReplacementPolicy");
    if !known.contains(&policy) {
        errors.not_supported(path, policy, known);
    }
}

/// Pods that restart always never complete, and that is what a template says that leaves the policy
/// out.
fn validate_restart(spec: &Value, path: &Path, errors: &mut Errors) {
    let (template, policy) = (
        path.child("template"),
        spec.at(&["template", "spec"]).text("restartPolicy"),
    );
    let spec_path = template.child("spec");
    let path = spec_path.child("restartPolicy");
    match policy {
        "" | "Always" => errors.required(&path, "valid values: \"OnFailure\", \"Never\""),
        "Never" => {}
        "OnFailure" if spec.present("podFailurePolicy") => {
            errors.invalid(
                &path,
                policy,
                "only \"Never\" is supported when podFailurePolicy is specified",
            );
        }
        "OnFailure" => {}
        _ => errors.not_supported_in_order(&path, policy, &["OnFailure", "Never"]),
    }
}
