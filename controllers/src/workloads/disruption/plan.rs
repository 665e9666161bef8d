//! How many pods of an application may be taken away now: the status of a PodDisruptionBudget by
//! the pods that it covers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::policy::v1::{
    PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::objects::{Pod, meta, pods};
use crate::workloads::scaled;

/// A pod whose eviction was granted is taken for gone so long. After that nobody has deleted it.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
const ALLOWED: &str = "DisruptionAllowed";

/// What there should be of an application.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Expected {
    pub pods: usize,
    /// So many of them have to be healthy.
    pub healthy: usize,
}

/// Whether the budget is about a share of the application, so that its wanted size counts and not
/// the pods that are there.
pub fn is_relative(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// `size` is the application's wanted size where the budget is relative, and else the number of its
/// pods.
pub fn expected(spec: &PodDisruptionBudgetSpec, size: usize) -> Expected {
    let healthy = match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => size.saturating_sub(scaled::up(most, size)),
        (None, Some(least)) => scaled::up(least, size),
        (None, None) => {
            return Expected {
                pods: 0,
                healthy: 0,
            };
        }
    };
    Expected {
        pods: size,
        healthy,
    }
}

/// The evictions that were granted, as far as they are not carried out.
#[derive(Debug, Default, PartialEq)]
pub struct Granted {
    pub pods: BTreeMap<String, Time>,
    /// Nobody deleted these in time: they count again.
    pub overdue: Vec<Arc<Pod>>,
    /// When the next of them is overdue.
    pub requeue_after: Option<Duration>,
}

pub fn granted(budget: &PodDisruptionBudget, pods: &[Arc<Pod>], now: Timestamp) -> Granted {
    let noted = budget
        .status
        .as_ref()
        .and_then(|status| status.disrupted_pods.as_ref());
    let mut granted = Granted::default();
    for pod in pods
        .iter()
        .filter(|pod| pod.metadata.deletion_timestamp.is_none())
    {
        let name = meta::name(&pod.metadata);
        let Some(since) = noted.and_then(|noted| noted.get(name)) else {
            continue;
        };
        match Duration::try_from(DELETION_TIMEOUT - now.duration_since(since.0)) {
            Ok(rest) => {
                granted.pods.insert(name.to_owned(), since.clone());
                granted.requeue_after = Some(
                    granted
                        .requeue_after
                        .map_or(rest, |earlier| earlier.min(rest)),
                );
            }
            Err(_) => granted.overdue.push(pod.clone()),
        }
    }
    granted
}

/// The status by what there is. An application of which nothing is expected may lose nothing: its
/// first pods are about to appear.
pub fn status(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    expected: Expected,
    granted: &Granted,
    now: Timestamp,
) -> PodDisruptionBudgetStatus {
    let counts = |pod: &&Arc<Pod>| {
        pod.metadata.deletion_timestamp.is_none()
            && !granted.pods.contains_key(meta::name(&pod.metadata))
            && pods::is_ready(pod)
    };
    let healthy = pods.iter().filter(counts).count();
    let allowed = if expected.pods == 0 {
        0
    } else {
        healthy.saturating_sub(expected.healthy)
    };
    let generation = meta::generation(&budget.metadata);
    let (status, reason) = if allowed > 0 {
        ("True", "SufficientPods")
    } else {
        ("False", "InsufficientPods")
    };
    let number = |count: usize| Some(i32::try_from(count).unwrap_or(i32::MAX));
    PodDisruptionBudgetStatus {
        current_healthy: number(healthy),
        desired_healthy: number(expected.healthy),
        expected_pods: number(expected.pods),
        disruptions_allowed: number(allowed),
        disrupted_pods: Some(granted.pods.clone()).filter(|pods| !pods.is_empty()),
        observed_generation: Some(generation),
        conditions: Some(conditions(budget, status, reason, "", generation, now)),
    }
}

/// The status while the numbers cannot be had: nothing may be taken away.
pub fn unknown(
    budget: &PodDisruptionBudget,
    why: &str,
    now: Timestamp,
) -> PodDisruptionBudgetStatus {
    let before = budget.status.clone().unwrap_or_default();
    let generation = before.observed_generation.unwrap_or(0);
    let conditions = conditions(budget, "False", "SyncFailed", why, generation, now);
    PodDisruptionBudgetStatus {
        disruptions_allowed: Some(0),
        conditions: Some(conditions),
        ..before
    }
}

fn conditions(
    budget: &PodDisruptionBudget,
    status: &str,
    reason: &str,
    message: &str,
    generation: i64,
    now: Timestamp,
) -> Vec<Condition> {
    let mut conditions = budget
        .status
        .as_ref()
        .and_then(|status| status.conditions.clone())
        .unwrap_or_default();
    let before = conditions
        .iter()
        .position(|condition| condition.type_ == ALLOWED)
        .map(|at| conditions.remove(at));
    let since = before
        .filter(|before| before.status == status)
        .map(|before| before.last_transition_time);
    conditions.push(Condition {
        type_: ALLOWED.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: Some(generation).filter(|generation| *generation != 0),
        last_transition_time: since.unwrap_or_else(|| meta::time(now)),
    });
    conditions
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::{at, object, readiness};

    fn pod(name: &str, ready: bool) -> Arc<Pod> {
        Arc::new(object(
            json!({"metadata": {"name": name}, "status": {"conditions": [readiness(ready, None)]}}),
        ))
    }

    fn share(text: &str) -> Option<IntOrString> {
        Some(match text.parse() {
            Ok(number) => IntOrString::Int(number),
            Err(_) => IntOrString::String(text.to_owned()),
        })
    }

    #[test]
    fn budgets_say_how_many_have_to_stay() {
        // (minAvailable, maxUnavailable, size, healthy)
        let cases = [
            (Some("2"), None, 5, 2),
            (Some("50%"), None, 5, 3),
            (None, Some("1"), 5, 4),
            (None, Some("50%"), 5, 2),
            (None, Some("9"), 5, 0),
        ];
        for (least, most, size, healthy) in cases {
            let spec = PodDisruptionBudgetSpec {
                min_available: least.and_then(share),
                max_unavailable: most.and_then(share),
                ..Default::default()
            };
            assert_eq!(
                expected(&spec, size),
                Expected {
                    pods: size,
                    healthy
                },
                "{least:?} {most:?}"
            );
            assert_eq!(is_relative(&spec), least != Some("2"));
        }
    }

    #[test]
    fn ready_pods_beyond_the_wanted_ones_may_go() {
        let budget = PodDisruptionBudget::default();
        let pods = [
            pod("a", true),
            pod("b", true),
            pod("c", true),
            pod("d", false),
        ];
        let shown = |expected: Expected| {
            let status = status(&budget, &pods, expected, &Granted::default(), at(5));
            let reason = status.conditions.expect("a condition")[0].reason.clone();
            (status.current_healthy, status.disruptions_allowed, reason)
        };
        assert_eq!(
            shown(Expected {
                pods: 4,
                healthy: 2
            }),
            (Some(3), Some(1), "SufficientPods".to_owned())
        );
        assert_eq!(
            shown(Expected {
                pods: 4,
                healthy: 4
            }),
            (Some(3), Some(0), "InsufficientPods".to_owned())
        );
        assert_eq!(
            shown(Expected {
                pods: 0,
                healthy: 0
            }),
            (Some(3), Some(0), "InsufficientPods".to_owned())
        );
    }

    #[test]
    fn who_was_given_up_does_not_count_for_two_minutes() {
        let noted = [("a", 100), ("b", 160), ("gone", 100)]
            .map(|(name, since)| (name.to_owned(), Time(at(since))));
        let mut budget = PodDisruptionBudget::default();
        budget.status.get_or_insert_default().disrupted_pods = Some(noted.into());
        let pods = [pod("a", true), pod("b", true), pod("c", true)];
        let early = granted(&budget, &pods, at(170));
        assert_eq!(early.pods.len(), 2);
        assert_eq!(early.requeue_after, Some(Duration::from_secs(50)));
        let expected = Expected {
            pods: 3,
            healthy: 0,
        };
        assert_eq!(
            status(&budget, &pods, expected, &early, at(170)).current_healthy,
            Some(1)
        );
        let late = granted(&budget, &pods, at(230));
        assert_eq!((late.pods.len(), late.overdue.len()), (1, 1));
        assert_eq!(
            status(&budget, &pods, expected, &late, at(230)).current_healthy,
            Some(2)
        );
    }

    #[test]
    fn a_condition_remembers_since_when_it_holds() {
        let mut budget = PodDisruptionBudget::default();
        let since = |budget: &PodDisruptionBudget| {
            let conditions = budget
                .status
                .as_ref()
                .and_then(|status| status.conditions.clone())
                .expect("conditions");
            assert_eq!(conditions.len(), 1);
            (
                conditions[0].reason.clone(),
                conditions[0].last_transition_time.0,
            )
        };
        budget.status = Some(unknown(&budget, "no such kind", at(1)));
        assert_eq!(since(&budget), ("SyncFailed".to_owned(), at(1)));
        let none = Expected {
            pods: 1,
            healthy: 1,
        };
        budget.status = Some(status(&budget, &[], none, &Granted::default(), at(2)));
        assert_eq!(since(&budget), ("InsufficientPods".to_owned(), at(1)));
        let enough = Expected {
            pods: 1,
            healthy: 0,
        };
        budget.status = Some(status(
            &budget,
            &[pod("a", true)],
            enough,
            &Granted::default(),
            at(3),
        ));
        assert_eq!(since(&budget), ("SufficientPods".to_owned(), at(3)));
    }
}
