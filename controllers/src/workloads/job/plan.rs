//! What to do next about one Job: whether it is over, and if not, which pods to make or to delete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;

use super::facts::{ByIndex, Facts, View};
use super::memory::rest_of_backoff;
use super::pod;
use super::policy::{self, Failure};
use crate::objects::{Pod, pods};
use crate::workloads::podcontrol::{BURST, NewPod, burst_of};
use crate::workloads::replicaset::rank::{self, Colocated};

/// How a Job ends.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct End {
    pub succeeded: bool,
    pub reason: String,
    pub message: String,
}

impl End {
    fn failed(reason: &str, message: impl Into<String>) -> Option<Self> {
        Some(Self {
            succeeded: false,
            reason: reason.to_owned(),
            message: message.into(),
        })
    }

    fn succeeded(reason: &str, message: impl Into<String>) -> Option<Self> {
        Some(Self {
            succeeded: true,
            reason: reason.to_owned(),
            message: message.into(),
        })
    }

    /// The condition that tells the end before all pods are gone and counted, and the one after.
    pub fn conditions(&self) -> (&'static str, &'static str) {
        if self.succeeded {
            ("SuccessCriteriaMet", "Complete")
        } else {
            ("FailureTarget", "Failed")
        }
    }
}

/// Whether the Job is over although pods may still run. What was concluded once stays so; then
/// failures count before successes.
pub fn end(view: &View<'_>, facts: &Facts) -> Option<End> {
    let conditions = view
        .job
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    for (kind, succeeded) in [("SuccessCriteriaMet", true), ("FailureTarget", false)] {
        if let Some(told) = conditions
            .clone()
            .find(|one| one.type_ == kind && one.status == "True")
        {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            return Some(End {
                succeeded,
                reason: text(&told.reason),
                message: text(&told.message),
            });
        }
    }
    for pod in view
        .pods
        .iter()
        .filter(|pod| pod::is_failed(pod, view.spec))
    {
        if let Failure::FailsJob(why) = view.evaluate(pod) {
            return End::failed("PodFailurePolicy", why);
        }
    }
    let limit = view
        .spec
        .backoff_limit
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(6);
    if facts.failed > limit || restarts_exceed(view, limit) {
        return End::failed(
            "BackoffLimitExceeded",
            "Job has reached the specified backoff limit",
        );
    }
    if until_deadline(view).is_some_and(|rest| rest.is_zero()) {
        return End::failed(
            "DeadlineExceeded",
            "Job was active longer than specified deadline",
        );
    }
    let by_index = facts.by_index.as_ref()?;
    if let Some(failed) = &by_index.failed {
        let most = view
            .spec
            .max_failed_indexes
            .and_then(|most| usize::try_from(most).ok());
        if most.is_some_and(|most| failed.len() > most) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return End::failed("MaxFailedIndexesExceeded", message);
        }
        if failed.len() > 0
            && failed.len() + by_index.succeeded.len() >= by_index.completions as usize
        {
            return End::failed("FailedIndexes", "Job has failed indexes");
        }
    }
    let why = policy::success(
        view.spec.success_policy.as_ref(),
        &by_index.succeeded,
        by_index.completions,
    )?;
    End::succeeded("SuccessPolicy", why)
}

/// Pods that are restarted where they are do not fail: their restarts count.
fn restarts_exceed(view: &View<'_>, limit: usize) -> bool {
    let policy = view
        .spec
        .template
        .spec
        .as_ref()
        .and_then(|spec| spec.restart_policy.as_deref());
    if policy != Some("OnFailure") {
        return false;
    }
    let running = view
        .pods
        .iter()
        .filter(|pod| matches!(pods::phase(pod), "Running" | "Pending"));
    let statuses = running.filter_map(|pod| pod.status.as_ref());
    let containers = statuses.flat_map(|status| {
        status
            .init_container_statuses
            .iter()
            .chain(&status.container_statuses)
            .flatten()
    });
    let restarts: usize = containers
        .filter_map(|status| usize::try_from(status.restart_count).ok())
        .sum();
    restarts > 0 && restarts >= limit
}

/// How long the Job may still be active, if that is limited.
pub fn until_deadline(view: &View<'_>) -> Option<Duration> {
    let limit = SignedDuration::from_secs(
        view.spec
            .active_deadline_seconds
            .filter(|_| !view.is_suspended())?,
    );
    let started = view.job.status.as_ref()?.start_time.as_ref()?.0;
    let rest = started.checked_add(limit).ok()?.duration_since(view.now);
    Some(rest.try_into().unwrap_or(Duration::ZERO))
}

/// Whether the Job has all successes that it needs, with `active` pods left.
pub fn completion(view: &View<'_>, facts: &Facts, active: usize) -> Option<End> {
    let needed = view
        .spec
        .completions
        .and_then(|count| usize::try_from(count).ok());
    // Without a number, the first success is enough, and the others may end.
    let is_complete =
        active == 0 && needed.map_or(facts.succeeded > 0, |needed| facts.succeeded >= needed);
    is_complete
        .then(|| {
            End::succeeded(
                "CompletionsReached",
                "Reached expected number of succeeded pods",
            )
        })
        .flatten()
}

#[derive(Debug, PartialEq)]
pub enum Order {
    None,
    Create(Vec<Arc<NewPod>>),
    /// Pods that are not needed. They do not count as failed.
    Delete(Vec<Arc<Pod>>),
    /// Pods are missing, and have to wait after a failure.
    Wait(Duration),
}

pub fn order(view: &View<'_>, facts: &Facts) -> Order {
    let active = facts.active.len();
    let parallelism = view
        .spec
        .parallelism
        .and_then(|count| usize::try_from(count).ok())
        .unwrap_or(1);
    let needed = view
        .spec
        .completions
        .and_then(|count| usize::try_from(count).ok());
    let wanted = match needed {
        _ if view.is_suspended() => 0,
        None if facts.succeeded > 0 => active,
        None => parallelism,
        Some(needed) => needed.saturating_sub(facts.succeeded).min(parallelism),
    };
    let mut surplus = surplus(view, facts, active.saturating_sub(wanted));
    if !surplus.is_empty() {
        surplus.truncate(BURST);
        return Order::Delete(surplus);
    }
    let leaving = if pod::replaces_ended_only(view.spec) {
        facts.terminating
    } else {
        0
    };
    let missing = wanted.saturating_sub(active + leaving).min(BURST);
    if missing == 0 || view.is_suspended() {
        return Order::None;
    }
    let limited_by_index = facts
        .by_index
        .as_ref()
        .filter(|by_index| by_index.failed.is_some());
    if limited_by_index.is_none()
        && let Some(rest) = view.backoff
    {
        return Order::Wait(rest);
    }
    match &facts.by_index {
        None => Order::Create(vec![pod::new(view.job, view.spec, None, None); missing]),
        Some(by_index) => new_indexes(view, facts, by_index, missing),
    }
}

/// At least so many of the active pods; of pods with the same index all but one, and those that
/// have none.
fn surplus(view: &View<'_>, facts: &Facts, count: usize) -> Vec<Arc<Pod>> {
    let mut active = facts.active.clone();
    if active.is_empty() || (count == 0 && facts.by_index.is_none()) {
        return Vec::new();
    }
    rank::sort(&mut active, &Colocated::new(), view.now);
    let mut surplus = Vec::new();
    if let Some(by_index) = &facts.by_index {
        let mut best = BTreeMap::new();
        for pod in active.drain(..) {
            match pod::index(&pod, by_index.completions) {
                // The pods that are cheapest to delete come first, so the last one of an index is
                // the one to keep.
                Some(index) => surplus.extend(best.insert(index, pod)),
                None => surplus.push(pod),
            }
        }
        active = best.into_values().collect();
        rank::sort(&mut active, &Colocated::new(), view.now);
    }
    let more = count.saturating_sub(surplus.len());
    surplus.extend(active.into_iter().take(more));
    surplus
}

fn new_indexes(view: &View<'_>, facts: &Facts, by_index: &ByIndex, count: usize) -> Order {
    let leaving = view
        .pods
        .iter()
        .filter(|pod| pod::replaces_ended_only(view.spec) && pods::is_terminating(pod));
    let present = facts
        .active
        .iter()
        .chain(leaving)
        .filter_map(|pod| pod::index(pod, by_index.completions));
    let mut taken = by_index.succeeded.with(present);
    if let Some(failed) = &by_index.failed {
        taken = taken.joined(failed);
    }
    let (mut new, mut wait, mut burst) = (Vec::new(), None::<Duration>, None);
    for index in taken.missing(by_index.completions).take(count) {
        let before = by_index.held.get(&index);
        if let Some(rest) = before.and_then(|pod| {
            let (counted, ignored) = pod::failures(pod);
            rest_of_backoff(counted + ignored + 1, pod::ended_at(pod), view.now)
        }) {
            wait = Some(wait.map_or(rest, |wait| wait.min(rest)));
            continue;
        }
        let failures = by_index
            .failed
            .as_ref()
            .map(|_| before.map_or((0, 0), |pod| carried_on(view, pod)));
        new.push(pod::new(view.job, view.spec, Some(index), failures));
        if new.len() >= *burst.get_or_insert_with(|| burst_of(&new[0])) {
            break;
        }
    }
    match (new.is_empty(), wait) {
        (false, _) => Order::Create(new),
        (true, Some(wait)) => Order::Wait(wait),
        (true, None) => Order::None,
    }
}

/// The failures of an index after this pod failed too.
fn carried_on(view: &View<'_>, pod: &Pod) -> (u32, u32) {
    let (counted, ignored) = pod::failures(pod);
    if view.evaluate(pod) == Failure::Ignored {
        (counted, ignored + 1)
    } else {
        (counted + 1, ignored)
    }
}

#[cfg(test)]
mod tests;
