//! Job (batch/v1).

mod columns;
mod failure_policy;
mod indexes;
mod selector;
pub mod spec;
mod status;
mod success_policy;
mod update;

use apiserver_registry::{Context, DeleteOptions, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, names};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use super::pod::{defaults, template};

const BACKOFF_LIMIT: i64 = 6;
/// Indexes and parallelism above which the lists of a status grow too long.
const SOFT_LIMITS: (i64, i64) = (100_000, 10_000);

pub fn kind() -> Kind {
    Kind::new("batch", "v1", "Job", "jobs")
        .categories(&["all"])
        .traced()
        .with_generation()
        .columns(columns::columns())
        .selectable_field("status.successful", |job| {
            job.sub("status").int("succeeded").unwrap_or(0).to_string()
        })
        .subresource(Subresource::status())
        .strategy(JobStrategy)
}

pub fn is_indexed(spec: &Value) -> bool {
    spec.text("completionMode") == "Indexed"
}

struct JobStrategy;

impl Strategy for JobStrategy {
    fn default(&self, job: &mut Value) {
        let spec = job.object("spec");
        if !spec.present("completions") && !spec.present("parallelism") {
            spec.put("completions", 1);
        }
        spec.put_if_absent("parallelism", 1);
        let retries = if spec.present("backoffLimitPerIndex") {
            i64::from(i32::MAX)
        } else {
            BACKOFF_LIMIT
        };
        spec.put_if_absent("backoffLimit", retries);
        let replacement = if spec.present("podFailurePolicy") {
            "Failed"
        } else {
            "TerminatingOrFailed"
        };
        spec.put_if_absent("podReplacementPolicy", replacement);
        spec.put_if_absent("completionMode", "NonIndexed");
        spec.put_if_absent("suspend", false);
        spec.put_if_absent("manualSelector", false);
        defaults::of_spec(spec.object("template").object("spec"));
    }

    fn prepare_for_create(&self, _context: &Context<'_>, job: &mut Value) {
        if job.sub("spec").flag("manualSelector") != Some(true) {
            selector::generate(job);
        }
        selector::share_labels(job);
        job.put("status", json!({}));
    }

    fn prepare_for_update(&self, _context: &Context<'_>, job: &mut Value, _old: &Value) {
        selector::share_labels(job);
    }

    fn renamed(&self, job: &mut Value, before: &str) {
        selector::rename(job, before);
    }

    fn validate(&self, _context: &Context<'_>, job: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (job.sub("spec"), Path::root("spec"));
        // An update keeps what was generated.
        if job.sub("metadata").text("resourceVersion").is_empty() {
            selector::validate_generated(job, &mut errors);
        }
        spec::validate(spec, &path, &mut errors);
        selector::validate(spec, &path, &mut errors);
        validate_hostnames(job, &mut errors);
        errors.into_vec()
    }

    fn validate_update(&self, _context: &Context<'_>, job: &Value, old: &Value) -> Vec<FieldError> {
        Errors::of(|errors| update::validate(job, old, errors))
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        job: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| status::validate(job, old, errors))
    }

    fn warnings(&self, _context: &Context<'_>, job: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::from_iter(template::name_warning(job, old));
        warnings.extend(warnings_of_spec(job.sub("spec")));
        warnings.extend(template::warnings(job, old));
        warnings
    }

    /// Clients of old expect the pods of a deleted Job to stay unless they say otherwise.
    fn orphans_by_default(&self) -> bool {
        true
    }

    fn warnings_of_delete(&self, options: &DeleteOptions) -> Vec<String> {
        if options.propagation_policy.is_some() || options.orphan_dependents.is_some() {
            return Vec::new();
        }
        let text = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning";
        vec![text.to_owned()]
    }
}

pub fn warnings_of_spec(spec: &Value) -> Option<String> {
    let count = |field: &str| spec.int(field).unwrap_or(0);
    let is_large = count("completions") > SOFT_LIMITS.0 && count("parallelism") > SOFT_LIMITS.1;
    (is_indexed(spec) && is_large).then(|| {
        "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
            .to_owned()
    })
}

/// A pod of an indexed Job is called by the Job's name and its index.
fn validate_hostnames(job: &Value, errors: &mut Errors) {
    let spec = job.sub("spec");
    let Some(completions) = spec
        .int("completions")
        .filter(|completions| *completions > 0 && is_indexed(spec))
    else {
        return;
    };
    let name = job.sub("metadata").text("name");
    let longest = format!("{name}-{}", completions - 1);
    if !names::dns1123_label(&longest).is_empty() {
        let metadata = Path::root("metadata");
        let detail = format!("will not able to create pod with invalid DNS label: {longest}");
        errors.invalid(&metadata.child("name"), name, detail);
    }
}

#[cfg(test)]
mod tests;
