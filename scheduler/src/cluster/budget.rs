//! Disruption budgets, as preemption heeds them: it breaks them only where nothing else helps.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use keelson_client::ObjectKey;
use keelson_client::labels::selector;
use keelson_objects::selector::label::Selector;

use super::PodInfo;

/// What a budget allows now.
#[derive(Debug)]
pub struct Budget {
    selector: Selector,
    allowed: i32,
    /// Pods whose end is counted already.
    disrupted: Vec<String>,
}

impl Budget {
    /// `None`: it means no pod. That an empty selector does is upstream's reading, here and nowhere
    /// else.
    pub fn of(budget: &PodDisruptionBudget) -> Option<Budget> {
        let selector = selector(budget.spec.as_ref()?.selector.as_ref());
        let status = budget.status.as_ref();
        let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
        (!selector.is_everything() && !selector.is_nothing()).then(|| Budget {
            selector,
            allowed: status
                .and_then(|status| status.disruptions_allowed)
                .unwrap_or(0),
            disrupted: disrupted
                .into_iter()
                .flatten()
                .map(|(name, _)| name.clone())
                .collect(),
        })
    }
}

/// Moves to the front the pods whose eviction, in the given order, would violate a
/// PodDisruptionBudget, and returns their number.
pub(super) fn protected_first(
    budgets: &BTreeMap<ObjectKey, Budget>,
    pods: &mut Vec<&Arc<PodInfo>>,
) -> usize {
    if budgets.is_empty() {
        return 0;
    }
    let mut left: Vec<(&ObjectKey, &Budget, i32)> = budgets
        .iter()
        .map(|(key, budget)| (key, budget, budget.allowed))
        .collect();
    let (protected, free): (Vec<_>, Vec<_>) = pods.drain(..).partition(|pod| {
        let mut is_broken = false;
        for (key, budget, left) in &mut left {
            let is_meant = key.namespace == pod.key.namespace
                && budget.selector.matches(pod.labels())
                && !budget.disrupted.iter().any(|name| *name == *pod.key.name);
            if is_meant {
                *left -= 1;
                is_broken |= *left < 0;
            }
        }
        is_broken
    });
    pods.extend(protected.iter().chain(&free));
    protected.len()
}
