//! What controllers read out of a pod: is it alive, ready, available, on its way out.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_fencing::binding::Binding;
use keelson_objects::fencing;

use crate::objects::meta;
use crate::objects::slim::{Pod, PodCondition, PodSpec};

pub fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        .unwrap_or_default()
}

/// Whether the pod has ended and will not run again.
pub fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the pod counts as a replica: neither ended nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !is_finished(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// Whether the pod is being deleted and has not ended yet.
pub fn is_terminating(pod: &Pod) -> bool {
    !is_finished(pod) && pod.metadata.deletion_timestamp.is_some()
}

pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|condition| condition.type_ == kind)
}

fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "Ready").filter(|condition| condition.status == "True")
}

pub fn is_ready(pod: &Pod) -> bool {
    ready_condition(pod).is_some()
}

/// When the pod became ready, if it is ready.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    ready_condition(pod)?
        .last_transition_time
        .as_ref()
        .map(|time| time.0)
}

/// Whether the pod has been ready for `min_ready_seconds`.
pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
    if !is_ready(pod) {
        return false;
    }
    match until_available(pod, min_ready_seconds, now) {
        Some(rest) => rest.is_zero(),
        None => false,
    }
}

/// How long until a ready pod counts as available; zero when it does already, nothing when it is
/// not ready.
pub fn until_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Option<Duration> {
    let condition = ready_condition(pod)?;
    if min_ready_seconds <= 0 {
        return Some(Duration::ZERO);
    }
    let since = condition.last_transition_time.as_ref()?.0;
    let due = since
        .checked_add(SignedDuration::from_secs(min_ready_seconds.into()))
        .ok()?;
    let rest = due.duration_since(now);
    Some(rest.try_into().unwrap_or(Duration::ZERO))
}

/// The most restarts of one container: of the regular ones, then of the sidecars.
pub fn most_restarts(pod: &Pod) -> (i32, i32) {
    let Some(status) = pod.status.as_ref() else {
        return (0, 0);
    };
    let regular = status.container_statuses.iter().flatten();
    let sidecars = status
        .init_container_statuses
        .iter()
        .flatten()
        .filter(|one| is_restartable_init(pod, &one.name));
    (
        regular.map(|one| one.restart_count).max().unwrap_or(0),
        sidecars.map(|one| one.restart_count).max().unwrap_or(0),
    )
}

fn is_restartable_init(pod: &Pod, container: &str) -> bool {
    pod.spec
        .iter()
        .flat_map(PodSpec::sidecars)
        .any(|one| one.name == container)
}

pub fn node_name(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.node_name.as_deref())
        .unwrap_or_default()
}

pub fn lease_binding(pod: &Pod) -> Binding {
    Binding::of(
        condition(pod, fencing::CONDITION).and_then(|condition| condition.reason.as_deref()),
    )
}

/// Returns true if the pod may run on a node, and asks for fast failover or still has it.
pub fn is_fenced(pod: &Pod) -> bool {
    let asks = meta::annotation(&pod.metadata, fencing::REQUEST) == Some("true");
    (asks || lease_binding(pod).lease().is_some())
        && !node_name(pod).is_empty()
        && !is_finished(pod)
}
