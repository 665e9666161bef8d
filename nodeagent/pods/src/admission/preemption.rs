//! Which pods end so that a critical one, such as a static pod, has room. It never met the
//! scheduler, which would have made it.
//!
//! As upstream chooses: BestEffort pods before Burstable before Guaranteed ones, and in each class
//! those that come nearest to what is lacking.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use nodeagent_resources::spec;

use super::resources::{Amounts, lacks, taken_by};
use super::{Host, rejection};
use crate::qos::{self, Class};

/// Nothing where the pod is not critical, or where it would be refused all the same.
pub fn victims(pod: &Pod, host: Host<'_>, others: &[Arc<Pod>]) -> Option<Vec<Arc<Pod>>> {
    if !spec::is_critical(pod) {
        return None;
    }
    let lacking: Amounts = (lacks(pod, host, others).into_iter())
        .map(|lack| {
            (
                lack.name,
                lack.asked
                    .saturating_add(lack.used)
                    .saturating_sub(lack.capacity),
            )
        })
        .collect();
    let mut classes = [Class::Guaranteed, Class::Burstable, Class::BestEffort].map(|class| {
        others
            .iter()
            .filter(|other| !spec::is_critical(other) && qos::class(other) == class)
            .collect::<Vec<_>>()
    });
    // A class gives what is lacking although the lower ones give all, and the higher ones what they
    // have to.
    for class in 0..classes.len() {
        let of_class = std::mem::take(&mut classes[class]);
        let left = classes
            .iter()
            .flatten()
            .fold(lacking.clone(), |left, other| less(&left, &taken_by(other)));
        classes[class] = nearest(of_class, left)?;
    }
    let victims: Vec<Arc<Pod>> = classes.into_iter().flatten().cloned().collect();
    let stays = |other: &&Arc<Pod>| !victims.iter().any(|victim| Arc::ptr_eq(victim, other));
    let staying: Vec<Arc<Pod>> = others.iter().filter(stays).cloned().collect();
    rejection(pod, host, &staying).is_none().then_some(victims)
}

/// What still lacks when so much is freed.
fn less(lacking: &Amounts, freed: &Amounts) -> Amounts {
    let left = |(name, amount): (&String, &i64)| {
        (
            name.clone(),
            amount.saturating_sub(*freed.get(name).unwrap_or(&0)),
        )
    };
    lacking
        .iter()
        .map(left)
        .filter(|(_, amount)| *amount > 0)
        .collect()
}

/// One after another, the pod that leaves least lacking; of equals the smallest.
fn nearest(pods: Vec<&Arc<Pod>>, mut lacking: Amounts) -> Option<Vec<&Arc<Pod>>> {
    let mut pods: Vec<_> = pods.into_iter().map(|pod| (pod, taken_by(pod))).collect();
    pods.sort_by_key(|(_, taken)| ["memory", "cpu"].map(|name| taken.get(name).copied()));
    let mut chosen = Vec::new();
    while !lacking.is_empty() {
        let distance = |taken: &Amounts| -> f64 {
            less(&lacking, taken)
                .iter()
                .map(|(name, left)| (*left as f64 / lacking[name] as f64).powi(2))
                .sum()
        };
        let distances = pods.iter().map(|(_, taken)| distance(taken)).enumerate();
        let (index, _) = distances.min_by(|(_, one), (_, other)| one.total_cmp(other))?;
        let (pod, taken) = pods.remove(index);
        lacking = less(&lacking, &taken);
        chosen.push(pod);
    }
    Some(chosen)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_more_pods_end_than_have_to_and_the_least_protected_first() {
        let pod = |name: &str, class: &str, priority: i32, cpu: &str| -> Arc<Pod> {
            let containers = json!([{"name": "a", "resources": {"requests": {"cpu": cpu}}}]);
            let spec = json!({"priority": priority, "containers": containers});
            let pod =
                json!({"metadata": {"name": name}, "spec": spec, "status": {"qosClass": class}});
            serde_json::from_value(pod).expect("a pod")
        };
        const CRITICAL: i32 = 2_000_000_000;
        let others = [
            pod("idle", "BestEffort", 0, "0"),
            pod("large", "Burstable", 0, "2"),
            pod("small", "Burstable", 0, "1"),
            pod("sure", "Guaranteed", 0, "4"),
            pod("vital", "Burstable", CRITICAL, "1"),
        ];
        let allocatable =
            serde_json::from_value(json!({"cpu": "8", "pods": "5"})).expect("amounts");
        let host = Host {
            node: None,
            allocatable: &allocatable,
            apparmor: false,
            selinux: false,
            sysctls: &[],
        };
        for (priority, cpu, ended) in [
            (CRITICAL, "0", Some("idle")),
            (CRITICAL, "1", Some("small")),
            (CRITICAL, "3", Some("large small")),
            (CRITICAL, "5", Some("sure small")),
            (CRITICAL, "8", None),
            (1000, "1", None),
        ] {
            let victims = victims(&pod("new", "Burstable", priority, cpu), host, &others);
            let names = victims.map(|all| {
                all.iter()
                    .map(|pod| spec::name(pod))
                    .collect::<Vec<_>>()
                    .join(" ")
            });
            assert_eq!(names.as_deref(), ended, "{cpu}");
        }
    }
}
