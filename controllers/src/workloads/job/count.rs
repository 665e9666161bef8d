//! Counting each pod of a Job exactly once, whatever fails in between.
//!
//! A pod that ended is held by a finalizer. It is counted in three steps, each of which can be
//! taken again: its uid is written into the status as uncounted; its finalizer is removed; then its
//! uid leaves the status as the counter grows.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus};

use super::facts::{Facts, View};
use super::plan::End;
use super::pod;
use super::policy::Failure;
use crate::objects::{Pod, meta, pods};

/// More uids are not kept in the status at once.
const MAX_UNCOUNTED: usize = 500;

fn grow(counter: &mut Option<i32>, by: usize) {
    let sum = counter
        .unwrap_or(0)
        .saturating_add(i32::try_from(by).unwrap_or(i32::MAX));
    *counter = Some(sum).filter(|sum| *sum != 0);
}

/// Counts the pods that are held no longer.
pub fn settle(status: &mut JobStatus, is_held: impl Fn(&str) -> bool) {
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    for (uids, counter) in [
        (&mut uncounted.succeeded, &mut status.succeeded),
        (&mut uncounted.failed, &mut status.failed),
    ] {
        let Some(present) = uids else { continue };
        let before = present.len();
        present.retain(|uid| is_held(uid));
        grow(counter, before - present.len());
        if present.is_empty() {
            *uids = None;
        }
    }
}

/// Writes the pods that ended into the status. Returns the pods that can be let go when that is
/// stored, and whether these are all.
pub fn enter(
    view: &View<'_>,
    facts: &Facts,
    end: Option<&End>,
    status: &mut JobStatus,
) -> (Vec<Arc<Pod>>, bool) {
    let (known_succeeded, known_failed) = view.uncounted();
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    let mut new_indexes = Vec::new();
    let mut released = Vec::new();
    let mut is_complete = true;
    let is_over = end.is_some() || view.job.metadata.deletion_timestamp.is_some();
    for pod in view.pods.iter().filter(|pod| view.is_tracked(pod)) {
        let uid = meta::uid(&pod.metadata);
        let index = facts
            .by_index
            .as_ref()
            .and_then(|by_index| pod::index(pod, by_index.completions));
        let has_succeeded = pods::phase(pod) == "Succeeded";
        let has_failed = pod::is_failed(pod, view.spec);
        let is_held = facts
            .by_index
            .as_ref()
            .zip(index)
            .is_some_and(|(by_index, index)| {
                by_index
                    .held
                    .get(&index)
                    .is_some_and(|held| meta::uid(&held.metadata) == uid)
            });
        if !is_over && !has_succeeded && (!has_failed || is_held) {
            continue;
        }
        released.push(pod.clone());
        if has_succeeded && !known_failed.contains(uid) {
            match (&facts.by_index, index) {
                // The index itself is remembered, and no uid needed.
                (Some(by_index), Some(index)) if !by_index.counted.contains(index) => {
                    new_indexes.push(index)
                }
                (None, _) if !known_succeeded.contains(uid) => {
                    uncounted
                        .succeeded
                        .get_or_insert_default()
                        .push(uid.to_owned());
                }
                _ => {}
            }
        // When a Job has failed, every pod that has not ended yet has failed with it.
        } else if (has_failed || end.is_some_and(|end| !end.succeeded))
            && !known_failed.contains(uid)
            && view.is_valid(pod)
            && view.evaluate(pod) != Failure::Ignored
        {
            uncounted
                .failed
                .get_or_insert_default()
                .push(uid.to_owned());
        }
        let count = |uids: &Option<Vec<String>>| uids.as_ref().map_or(0, Vec::len);
        if new_indexes.len() + count(&uncounted.succeeded) + count(&uncounted.failed)
            >= MAX_UNCOUNTED
        {
            is_complete = false;
            break;
        }
    }
    if let Some(by_index) = &facts.by_index {
        let completed = by_index.counted.with(new_indexes);
        status.succeeded = None;
        grow(&mut status.succeeded, completed.len());
        status.completed_indexes = Some(completed.to_string()).filter(|text| !text.is_empty());
        status.failed_indexes = by_index.failed.as_ref().map(ToString::to_string);
    }
    (released, is_complete)
}

/// Sets a condition. One that is false is only set where it was there. Says whether anything
/// changed.
pub fn set_condition(
    status: &mut JobStatus,
    kind: &str,
    is_true: bool,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> bool {
    let condition = JobCondition {
        type_: kind.to_owned(),
        status: if is_true { "True" } else { "False" }.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(meta::time(now)),
        last_transition_time: Some(meta::time(now)),
    };
    let conditions = status.conditions.get_or_insert_default();
    let changed = match conditions.iter_mut().find(|one| one.type_ == kind) {
        Some(present) => {
            let says_the_same = present.status == condition.status
                && present.reason == condition.reason
                && present.message == condition.message;
            if !says_the_same {
                *present = condition;
            }
            !says_the_same
        }
        None if is_true => {
            conditions.push(condition);
            true
        }
        None => false,
    };
    if conditions.is_empty() {
        status.conditions = None;
    }
    changed
}

/// Tells the end for good, if every pod is gone or has ended, and is counted.
pub fn conclude(status: &mut JobStatus, end: &End, now: Timestamp) -> bool {
    let uncounted = status.uncounted_terminated_pods.as_ref();
    let is_counted = uncounted
        .is_none_or(|uncounted| uncounted.succeeded.is_none() && uncounted.failed.is_none());
    if !is_counted || status.terminating.unwrap_or(0) > 0 {
        return false;
    }
    set_condition(
        status,
        end.conditions().1,
        true,
        &end.reason,
        &end.message,
        now,
    );
    if end.succeeded {
        status.completion_time = Some(meta::time(now));
    }
    true
}
