//! What may change of a Job: how many pods at a time, and its template as long as it waits.

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use serde_json::Value;

use super::columns::has_condition;
use super::is_indexed;

const FIXED: &[&str] = &[
    "selector",
    "completionMode",
    "podFailurePolicy",
    "backoffLimitPerIndex",
    "managedBy",
    "successPolicy",
];

pub fn validate(job: &Value, old: &Value, errors: &mut Errors) {
    let (spec, before, path) = (job.sub("spec"), old.sub("spec"), Path::root("spec"));
    let (now, was) = (spec.sub("completions"), before.sub("completions"));
    if !is_indexed(spec) {
        errors.immutable(&path.child("completions"), now, was);
    } else if now != was && !now.is_null() && now != spec.sub("parallelism") {
        errors.invalid(
            &path.child("completions"),
            now.clone(),
            "can only be modified in tandem with spec.parallelism",
        );
    }
    for field in FIXED {
        errors.immutable(&path.child(field), spec.sub(field), before.sub(field));
    }
    let mut allowed = before.sub("template").clone();
    if waits(old) {
        adopt_what_may_change(&mut allowed, spec.sub("template"));
    }
    errors.immutable(&path.child("template"), spec.sub("template"), &allowed);
}

/// Suspended, and none of its pods is there: it has not begun, or was stopped.
fn waits(job: &Value) -> bool {
    let status = job.sub("status");
    let is_stopped = !status.present("startTime") || has_condition(status, "Suspended", "True");
    job.sub("spec").flag("suspend") == Some(true)
        && is_stopped
        && status.int("active").unwrap_or(0) == 0
}

/// Where pods go and what they may use (KEP-2926, KEP-5440).
fn adopt_what_may_change(allowed: &mut Value, template: &Value) {
    for field in ["labels", "annotations"] {
        let value = template.sub("metadata").sub(field).clone();
        allowed.object("metadata").put(field, value);
    }
    let wanted = template.sub("spec");
    let spec = allowed.object("spec");
    for field in ["nodeSelector", "tolerations", "schedulingGates"] {
        spec.put(field, wanted.sub(field).clone());
    }
    crate::pod::copy_node_affinity(spec, wanted);
    for list in ["containers", "initContainers"] {
        for (container, wanted) in spec.items_mut(list).iter_mut().zip(wanted.items(list)) {
            if container.text("name") == wanted.text("name") {
                container.put("resources", wanted.sub("resources").clone());
            }
        }
    }
}
