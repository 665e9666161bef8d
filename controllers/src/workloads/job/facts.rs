//! What the pods of a Job say, before anything is concluded from it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};

use super::indexes::Indexes;
use super::pod;
use super::policy::{self, Failure};
use crate::objects::{Pod, meta, pods};

/// All that a plan reads.
pub struct View<'a> {
    pub job: &'a Job,
    pub spec: &'a JobSpec,
    /// The pods that the Job controls.
    pub pods: &'a [Arc<Pod>],
    /// The pods that were counted and let go, which the cache does not show yet.
    pub released: &'a HashSet<String>,
    /// How long new pods have to wait after failures.
    pub backoff: Option<Duration>,
    pub now: Timestamp,
}

impl View<'_> {
    /// The number of indexes of an Indexed Job.
    pub fn completions(&self) -> Option<u32> {
        let is_indexed = self.spec.completion_mode.as_deref() == Some("Indexed");
        self.spec
            .completions
            .filter(|_| is_indexed)
            .and_then(|count| u32::try_from(count).ok())
    }

    pub fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    /// Whether the pod has still to be counted, or is on its way to be.
    pub fn is_tracked(&self, pod: &Pod) -> bool {
        pod::is_tracked(pod) && !self.released.contains(meta::uid(&pod.metadata))
    }

    /// Whether the pod counts at all: in an Indexed Job only those with an index do.
    pub fn is_valid(&self, pod: &Pod) -> bool {
        self.completions()
            .is_none_or(|completions| pod::index(pod, completions).is_some())
    }

    pub fn evaluate(&self, pod: &Pod) -> Failure {
        policy::evaluate(
            self.spec
                .pod_failure_policy
                .as_ref()
                .map_or(&[], |policy| &policy.rules),
            pod,
        )
    }

    /// The uids of pods that were counted as ended, but may not have been let go.
    pub fn uncounted(&self) -> (HashSet<&str>, HashSet<&str>) {
        let uncounted = self
            .job
            .status
            .as_ref()
            .and_then(|status| status.uncounted_terminated_pods.as_ref());
        let succeeded = uncounted
            .and_then(|uncounted| uncounted.succeeded.as_ref())
            .into_iter()
            .flatten();
        let failed = uncounted
            .and_then(|uncounted| uncounted.failed.as_ref())
            .into_iter()
            .flatten();
        (
            succeeded.map(String::as_str).collect(),
            failed.map(String::as_str).collect(),
        )
    }
}

/// The indexes of an Indexed Job.
#[derive(Debug, Default)]
pub struct ByIndex {
    pub completions: u32,
    /// As the status has them.
    pub counted: Indexes,
    pub succeeded: Indexes,
    /// Only where failures are limited by index.
    pub failed: Option<Indexes>,
    /// The last failed pod of each index that is to be tried again: it stays until the next one
    /// carries on its count.
    pub held: BTreeMap<u32, Arc<Pod>>,
}

#[derive(Debug, Default)]
pub struct Facts {
    pub active: Vec<Arc<Pod>>,
    pub terminating: usize,
    pub ready: usize,
    pub succeeded: usize,
    pub failed: usize,
    pub by_index: Option<ByIndex>,
}

fn number(count: Option<i32>) -> usize {
    count
        .and_then(|count| usize::try_from(count).ok())
        .unwrap_or(0)
}

pub fn gather(view: &View<'_>) -> Facts {
    let status = view.job.status.clone().unwrap_or_default();
    let (succeeded, failed) = view.uncounted();
    let is_new = |pod: &Pod, known: &HashSet<&str>| {
        view.is_tracked(pod) && view.is_valid(pod) && !known.contains(meta::uid(&pod.metadata))
    };
    let count =
        |evaluate: &dyn Fn(&Pod) -> bool| view.pods.iter().filter(|pod| evaluate(pod)).count();
    let new_succeeded = count(&|pod| pods::phase(pod) == "Succeeded" && is_new(pod, &succeeded));
    let new_failed = count(&|pod| {
        pod::is_failed(pod, view.spec)
            && is_new(pod, &failed)
            && view.evaluate(pod) != Failure::Ignored
    });
    let active: Vec<_> = view
        .pods
        .iter()
        .filter(|pod| pods::is_active(pod))
        .cloned()
        .collect();
    let by_index = view
        .completions()
        .map(|completions| by_index(view, completions, &active));
    Facts {
        terminating: count(&pods::is_terminating),
        ready: active.iter().filter(|pod| pods::is_ready(pod)).count(),
        succeeded: by_index.as_ref().map_or_else(
            || number(status.succeeded) + succeeded.len() + new_succeeded,
            |by_index| by_index.succeeded.len(),
        ),
        failed: number(status.failed) + failed.len() + new_failed,
        active,
        by_index,
    }
}

fn by_index(view: &View<'_>, completions: u32, active: &[Arc<Pod>]) -> ByIndex {
    let status = view.job.status.as_ref();
    let known =
        |text: Option<&String>| Indexes::parse(text.map_or("", String::as_str), completions);
    let with_index = |pod: &Arc<Pod>| Some((pod::index(pod, completions)?, pod.clone()));
    let tracked: Vec<_> = view
        .pods
        .iter()
        .filter(|pod| pod::is_tracked(pod))
        .filter_map(with_index)
        .collect();
    let counted = known(status.and_then(|status| status.completed_indexes.as_ref()));
    let ended_well = tracked
        .iter()
        .filter(|(_, pod)| pods::phase(pod) == "Succeeded")
        .map(|(index, _)| *index);
    let succeeded = counted.with(ended_well);
    let mut by_index = ByIndex {
        completions,
        counted,
        succeeded,
        ..Default::default()
    };
    let Some(limit) = view
        .spec
        .backoff_limit_per_index
        .and_then(|limit| u32::try_from(limit).ok())
    else {
        return by_index;
    };
    let failures: Vec<_> = tracked
        .into_iter()
        .filter(|(_, pod)| pod::is_failed(pod, view.spec))
        .collect();
    let is_final = |pod: &Pod| match view.evaluate(pod) {
        Failure::FailsIndex => true,
        Failure::Ignored => false,
        Failure::Counts | Failure::FailsJob(_) => pod::failures(pod).0 >= limit,
    };
    let given_up = failures
        .iter()
        .filter(|(_, pod)| is_final(pod))
        .map(|(index, _)| *index);
    let failed = known(status.and_then(|status| status.failed_indexes.as_ref())).with(given_up);
    let active: HashSet<u32> = active
        .iter()
        .filter_map(|pod| pod::index(pod, completions))
        .collect();
    for (index, pod) in failures {
        if active.contains(&index) || by_index.succeeded.contains(index) || failed.contains(index) {
            continue;
        }
        let rank = |pod: &Pod| (pod::failures(pod), pod::ended_at(pod));
        if by_index
            .held
            .get(&index)
            .is_none_or(|held| rank(held) <= rank(&pod))
        {
            by_index.held.insert(index, pod);
        }
    }
    by_index.failed = Some(failed);
    by_index
}
