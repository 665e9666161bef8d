//! What a controller may say of a Job. Others than the built-in one may run Jobs (KEP-4368), so it
//! is held to what clients rely on.
//!
//! Most rules validate only what the update changes: a spec that changed meanwhile may need another
//! round to be reflected.

use std::collections::HashSet;

use apiserver_validation::fields::{Fields, same};
use apiserver_validation::{Errors, Path};
use keelson_objects::time;
use serde_json::Value;

use super::columns::has_condition;
use super::{indexes, is_indexed};

/// Conditions that cannot both be true.
const CONTRADICTIONS: &[(&str, &str)] = &[
    ("Complete", "Failed"),
    ("Complete", "FailureTarget"),
    ("SuccessCriteriaMet", "Failed"),
    ("SuccessCriteriaMet", "FailureTarget"),
];
/// What must be true before the other becomes so.
const PREREQUISITES: &[(&str, &str)] = &[
    ("Failed", "FailureTarget"),
    ("Complete", "SuccessCriteriaMet"),
];
const FINAL: &[&str] = &["Failed", "Complete", "FailureTarget"];

/// The status as it was and as it is to be.
struct Change<'a> {
    spec: &'a Value,
    now: &'a Value,
    before: &'a Value,
}

impl Change<'_> {
    fn is(&self, condition: &str) -> bool {
        has_condition(self.now, condition, "True")
    }

    fn was(&self, condition: &str) -> bool {
        has_condition(self.before, condition, "True")
    }

    fn turned(&self, condition: &str) -> bool {
        self.is(condition) != self.was(condition)
    }

    fn is_finished(&self) -> bool {
        self.is("Complete") || self.is("Failed")
    }

    fn just_finished(&self) -> bool {
        self.is_finished() != (self.was("Complete") || self.was("Failed"))
    }

    fn changed(&self, field: &str) -> bool {
        !same(self.now.sub(field), self.before.sub(field))
    }

    fn count(&self, field: &str) -> i64 {
        self.now.int(field).unwrap_or(0)
    }
}

pub fn validate(job: &Value, old: &Value, errors: &mut Errors) {
    let change = Change {
        spec: job.sub("spec"),
        now: job.sub("status"),
        before: old.sub("status"),
    };
    let path = Path::root("status");
    for field in ["active", "succeeded", "failed", "ready", "terminating"] {
        errors.non_negative(&path.child(field), change.now.int(field));
    }
    validate_uncounted(&change, &path.child("uncountedTerminatedPods"), errors);
    validate_conditions(&change, &path.child("conditions"), errors);
    validate_times(&change, &path, errors);
    validate_counts(&change, &path, errors);
    validate_indexes(&change, &path, errors);
}

/// Pods that are over and not in the counts yet: each once.
fn validate_uncounted(change: &Change<'_>, path: &Path, errors: &mut Errors) {
    let uncounted = change.now.sub("uncountedTerminatedPods");
    let mut seen = HashSet::new();
    let mut is_empty = true;
    for list in ["succeeded", "failed"] {
        let path = path.child(list);
        for (index, uid) in uncounted.strings(list).enumerate() {
            is_empty = false;
            if uid.is_empty() {
                errors.invalid(&path.index(index), uid, "must not be empty");
            } else if !seen.insert(uid) {
                errors.duplicate(&path.index(index), uid);
            }
        }
    }
    let is_new = change.just_finished() || change.changed("uncountedTerminatedPods");
    if !is_empty && is_new && change.is_finished() {
        errors.invalid(path, uncounted.clone(), "must be empty for finished job");
    }
}

fn validate_conditions(change: &Change<'_>, path: &Path, errors: &mut Errors) {
    for (one, other) in CONTRADICTIONS {
        if change.is(one) && change.is(other) && (change.turned(one) || change.turned(other)) {
            errors.invalid_whole(
                path,
                format!("cannot set {one}=True and {other}=true conditions"),
            );
        }
    }
    for (condition, needed) in PREREQUISITES {
        if change.is(condition)
            && !change.is(needed)
            && (change.turned(condition) || change.turned(needed))
        {
            let detail = format!(
                "cannot set {condition}=True condition without the {needed}=true condition"
            );
            errors.invalid_whole(path, detail);
        }
    }
    for condition in FINAL
        .iter()
        .filter(|condition| change.was(condition) && !change.is(condition))
    {
        errors.invalid_whole(
            path,
            format!("cannot disable the terminal {condition}=True condition"),
        );
    }
    if change.was("SuccessCriteriaMet") && !change.is("SuccessCriteriaMet") {
        errors.invalid_whole(path, "cannot disable the SuccessCriteriaMet=True condition");
    }
}

fn validate_times(change: &Change<'_>, path: &Path, errors: &mut Errors) {
    let (start, completion) = (
        change.now.sub("startTime"),
        change.now.sub("completionTime"),
    );
    let (start_path, completion_path) = (path.child("startTime"), path.child("completionTime"));
    let (start_changed, completion_changed) = (
        change.changed("startTime"),
        change.changed("completionTime"),
    );
    if change.turned("Complete") || completion_changed {
        match (completion.is_null(), change.is("Complete")) {
            (false, false) => {
                let detail = "cannot set completionTime when there is no Complete=True condition";
                errors.invalid(&completion_path, completion.clone(), detail);
            }
            (true, true) => errors.required(
                &completion_path,
                "completionTime is required for Complete jobs",
            ),
            _ => {}
        }
    }
    let moment = |value: &Value| value.as_str().and_then(time::parse);
    if let (Some(began), Some(ended)) = (moment(start), moment(completion))
        && ended < began
        && (start_changed || completion_changed)
    {
        errors.invalid(
            &completion_path,
            completion.clone(),
            "must be equal to or after `startTime`",
        );
    }
    if completion_changed && !completion.is_null() && change.before.present("completionTime") {
        errors.invalid(&completion_path, completion.clone(), "field is immutable");
    }
    let is_suspended = change.spec.flag("suspend") == Some(true);
    let has_nothing_to_do = is_suspended && change.spec.int("completions") == Some(0);
    if start.is_null()
        && change.is_finished()
        && (change.just_finished() || start_changed)
        && !has_nothing_to_do
    {
        errors.required(&start_path, "startTime is required for finished job");
    }
    let resumes = change.was("Suspended") && has_condition(change.now, "Suspended", "False");
    if start_changed && change.before.present("startTime") && !is_suspended && !resumes {
        errors.invalid(
            &start_path,
            start.clone(),
            "field is immutable for unsuspended job once set",
        );
    }
}

fn validate_counts(change: &Change<'_>, path: &Path, errors: &mut Errors) {
    for field in ["active", "terminating"] {
        if change.count(field) > 0
            && change.is_finished()
            && (change.just_finished() || change.changed(field))
        {
            let detail = format!("{field}>0 is invalid for finished job");
            errors.invalid(&path.child(field), change.count(field), detail);
        }
    }
    if change.count("ready") > change.count("active")
        && (change.changed("ready") || change.changed("active"))
    {
        errors.invalid(
            &path.child("ready"),
            change.count("ready"),
            "cannot set more ready pods than active",
        );
    }
    // An indexed Job that shrinks forgets the indexes that it no longer has.
    let may_shrink =
        is_indexed(change.spec) && change.spec.sub("completions") == change.spec.sub("parallelism");
    for (field, may_decrease) in [("failed", false), ("succeeded", may_shrink)] {
        if change.count(field) < change.before.int(field).unwrap_or(0) && !may_decrease {
            errors.invalid(
                &path.child(field),
                change.count(field),
                format!("cannot decrease the {field} counter"),
            );
        }
    }
}

fn validate_indexes(change: &Change<'_>, path: &Path, errors: &mut Errors) {
    let (completed, failed) = (
        change.now.text("completedIndexes"),
        change.now.text("failedIndexes"),
    );
    let has_limit = change.spec.present("backoffLimitPerIndex");
    let completions = change.spec.int("completions");
    for (field, list) in [("completedIndexes", completed), ("failedIndexes", failed)] {
        if !change.changed(field) {
            continue;
        }
        let path = path.child(field);
        if let Some(Err(problem)) = completions.map(|completions| indexes::count(list, completions))
        {
            errors.invalid(&path, list, format!("error parsing {field}: {problem}"));
        }
        if field == "completedIndexes" && !list.is_empty() && !is_indexed(change.spec) {
            errors.invalid(
                &path,
                list,
                "cannot set non-empty completedIndexes when non-indexed completion mode",
            );
        }
        if field == "failedIndexes" && change.now.present(field) && !has_limit {
            errors.invalid(
                &path,
                list,
                "cannot set non-null failedIndexes when backoffLimitPerIndex is null",
            );
        }
    }
    if (change.changed("completedIndexes") || change.changed("failedIndexes"))
        && let Some(index) =
            completions.and_then(|completions| indexes::overlap(completed, failed, completions))
    {
        let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
        errors.invalid(&path.child("failedIndexes"), failed, detail);
    }
}
