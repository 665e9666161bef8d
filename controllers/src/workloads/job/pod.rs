//! A pod of a Job: its index, how it ended, and how it is made.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector};

use crate::objects::{Pod, meta, pods};
use crate::workloads::podcontrol::{NewPod, new_pod};

/// Holds a pod that ended until it was counted.
pub const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const INDEX: &str = "batch.kubernetes.io/job-completion-index";
const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The API server cuts a longer `generateName`.
const MAX_PREFIX_LENGTH: usize = 58;

pub fn is_tracked(pod: &Pod) -> bool {
    pod.metadata
        .finalizers
        .iter()
        .flatten()
        .any(|finalizer| finalizer == FINALIZER)
}

/// The pod's index, if it is one below `completions`.
pub fn index(pod: &Pod, completions: u32) -> Option<u32> {
    meta::annotation(&pod.metadata, INDEX)?
        .parse()
        .ok()
        .filter(|index| *index < completions)
}

/// Whether pods are replaced only when they have ended, and not already when they are told to.
pub fn replaces_ended_only(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Whether the pod failed. One that is deleted may never come to say so.
pub fn is_failed(pod: &Pod, spec: &JobSpec) -> bool {
    match pods::phase(pod) {
        "Failed" => true,
        "Succeeded" => false,
        _ => !replaces_ended_only(spec) && pod.metadata.deletion_timestamp.is_some(),
    }
}

/// When the pod ended: when its last container did, or else the best that is known.
pub fn ended_at(pod: &Pod) -> Timestamp {
    let statuses = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    let ends: Option<Vec<Timestamp>> = statuses
        .map(|status| {
            Some(
                status
                    .state
                    .as_ref()?
                    .terminated
                    .as_ref()?
                    .finished_at
                    .as_ref()?
                    .0,
            )
        })
        .collect();
    let unready = || pods::condition(pod, "Ready").filter(|condition| condition.status == "False");
    let deleted = || {
        let grace =
            SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds.unwrap_or(0));
        pod.metadata
            .deletion_timestamp
            .as_ref()?
            .0
            .checked_sub(grace)
            .ok()
    };
    ends.and_then(|ends| ends.into_iter().max())
        .or_else(|| unready()?.last_transition_time.as_ref().map(|time| time.0))
        .or_else(deleted)
        .unwrap_or_else(|| meta::created(&pod.metadata))
}

fn count(pod: &Pod, name: &str) -> u32 {
    meta::annotation(&pod.metadata, name)
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

/// How often the pod's index had failed before it: failures that count, and those that do not.
pub fn failures(pod: &Pod) -> (u32, u32) {
    (count(pod, FAILURES), count(pod, IGNORED_FAILURES))
}

/// The Job's pod; for an Indexed Job that of this index, whose earlier failures it carries on if
/// they limit it.
pub fn new(
    job: &Job,
    spec: &JobSpec,
    index: Option<u32>,
    failures: Option<(u32, u32)>,
) -> Arc<NewPod> {
    let mut pod = new_pod(&spec.template, job);
    let finalizers = pod.metadata.finalizers.get_or_insert_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.to_owned());
    }
    let Some(index) = index else {
        return Arc::new(pod);
    };
    let name = meta::name(&job.metadata);
    let suffix = format!("-{index}-");
    let room = MAX_PREFIX_LENGTH - suffix.len();
    pod.metadata.generate_name = Some(format!("{name:.room$}{suffix}"));
    pod.metadata
        .labels
        .get_or_insert_default()
        .insert(INDEX.to_owned(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX.to_owned(), index.to_string());
    if let Some((counted, ignored)) = failures {
        annotations.insert(FAILURES.to_owned(), counted.to_string());
        if ignored > 0 {
            annotations.insert(IGNORED_FAILURES.to_owned(), ignored.to_string());
        }
    }
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(format!("{name}-{index}"));
    spec.containers
        .iter_mut()
        .chain(spec.init_containers.iter_mut().flatten())
        .for_each(tell_index);
    Arc::new(pod)
}

fn tell_index(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables
        .iter()
        .any(|variable| variable.name == INDEX_VARIABLE)
    {
        return;
    }
    let field = ObjectFieldSelector {
        field_path: format!("metadata.labels['{INDEX}']"),
        api_version: None,
    };
    variables.push(EnvVar {
        name: INDEX_VARIABLE.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(field),
            ..Default::default()
        }),
    });
}
