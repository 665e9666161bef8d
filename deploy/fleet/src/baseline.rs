//! How a machine's nodes and pods fare before a change, and what the change has done to them.
//! Nothing here does I/O.
//!
//! Only what was healthy before counts, so a pod that crashes anyway, or a disk that was full
//! already, holds up no rollout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Node, Pod, Probe};
use serde::{Deserialize, Serialize};

/// A pod whose container has ended within this time is not steady, since it may end again without
/// any change.
const RECENT_RESTART: SignedDuration = SignedDuration::from_mins(10);
/// The longest that a probation waits for the pods' probes to notice a failure.
const MAX_PROBE_SECONDS: u64 = 60;
const PRESSURES: [&str; 3] = ["MemoryPressure", "DiskPressure", "PIDPressure"];
const ESSENTIAL_RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pods"];
/// The prefix of the taints that the control plane sets and removes by itself.
const AUTOMATIC_TAINTS: &str = "node.kubernetes.io/";

/// A machine's nodes and their pods, as the API has them.
#[derive(Default)]
pub struct Workload {
    pub nodes: Vec<Node>,
    pub pods: Vec<Pod>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The UIDs of the pods that ran steadily.
    pods: BTreeSet<String>,
    /// What was wrong with the nodes already.
    troubles: BTreeSet<String>,
    /// The taints that evicted pods already.
    taints: BTreeSet<String>,
    probe_seconds: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Harm {
    /// A harm that waiting does not mend, and that may cost more pods.
    Lasting(String),
    /// A harm that may pass, as when a pod becomes Ready again.
    Passing(String),
}

impl Baseline {
    pub fn of(Workload { nodes, pods }: &Workload, now: Timestamp) -> Baseline {
        let steady = Vec::from_iter(pods.iter().filter(|pod| is_steady(pod, now)));
        let containers = steady.iter().flat_map(|pod| containers(pod));
        let probes = containers.flat_map(|it| it.readiness_probe.iter().chain(&it.liveness_probe));
        Baseline {
            pods: steady
                .iter()
                .filter_map(|pod| pod.metadata.uid.clone())
                .collect(),
            troubles: nodes.iter().flat_map(troubles).collect(),
            taints: nodes.iter().flat_map(evicting_taints).collect(),
            probe_seconds: probes
                .map(seconds_to_fail)
                .max()
                .unwrap_or(0)
                .min(MAX_PROBE_SECONDS),
        }
    }

    pub fn has_pods(&self) -> bool {
        !self.pods.is_empty()
    }

    pub fn has_troubles(&self) -> bool {
        !self.troubles.is_empty()
    }

    /// Returns how long the pods' own probes need to notice that a pod has stopped working.
    pub fn probe_time(&self) -> Duration {
        Duration::from_secs(self.probe_seconds)
    }

    /// Returns the worst harm since the baseline was taken. A pod that somebody has deleted is no
    /// harm.
    pub fn harm(&self, Workload { nodes, pods }: &Workload) -> Option<Harm> {
        if let Some(trouble) = nodes
            .iter()
            .flat_map(troubles)
            .find(|trouble| !self.troubles.contains(trouble))
        {
            return Some(Harm::Lasting(trouble));
        }
        let staying = Vec::from_iter(self.staying(pods));
        let new_taint = nodes
            .iter()
            .flat_map(evicting_taints)
            .find(|taint| !self.taints.contains(taint));
        if let Some(taint) = new_taint.filter(|_| staying.len() < self.pods.len()) {
            return Some(Harm::Lasting(format!("{taint}, which evicts its pods")));
        }
        staying
            .into_iter()
            .filter_map(harm_to)
            .min_by_key(|harm| matches!(harm, Harm::Passing(_)))
    }

    /// Returns the pods' restart counts by their names. A single restart is no harm: an operator
    /// ends when the API server is away.
    pub fn restarts(&self, workload: &Workload) -> BTreeMap<String, i32> {
        let count = |pod| {
            statuses(pod)
                .map(|status| status.restart_count)
                .fold(0, i32::saturating_add)
        };
        self.staying(&workload.pods)
            .filter(|pod| !ends_by_itself(pod))
            .map(|pod| (name(pod), count(pod)))
            .collect()
    }

    fn staying<'a>(&self, pods: &'a [Pod]) -> impl Iterator<Item = &'a Pod> {
        let is_known = |pod: &&Pod| {
            pod.metadata
                .uid
                .as_ref()
                .is_some_and(|uid| self.pods.contains(uid))
        };
        pods.iter()
            .filter(is_known)
            .filter(|pod| pod.metadata.deletion_timestamp.is_none())
    }
}

fn name(pod: &Pod) -> String {
    [&pod.metadata.namespace, &pod.metadata.name]
        .map(|it| it.as_deref().unwrap_or_default())
        .join("/")
}

/// Returns true for a pod that is meant to end, such as a Job's.
fn ends_by_itself(pod: &Pod) -> bool {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.restart_policy.as_deref())
        .is_some_and(|policy| policy != "Always")
}

fn harm_to(pod: &Pod) -> Option<Harm> {
    let status = pod.status.as_ref()?;
    // Only the node gives a whole pod a reason, such as Evicted.
    if let (Some("Failed"), Some(reason)) = (status.phase.as_deref(), &status.reason) {
        let message = status.message.as_deref().unwrap_or_default().trim();
        return Some(Harm::Lasting(format!(
            "the pod {} has ended as {reason}: {message}",
            name(pod)
        )));
    }
    (!is_ready(pod) && !ends_by_itself(pod))
        .then(|| Harm::Passing(format!("the pod {} is no longer Ready", name(pod))))
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn is_steady(pod: &Pod, now: Timestamp) -> bool {
    let last_end = |status: &ContainerStatus| {
        Some(
            status
                .last_state
                .as_ref()?
                .terminated
                .as_ref()?
                .finished_at
                .as_ref()?
                .0,
        )
    };
    let has_just_restarted = statuses(pod)
        .filter_map(last_end)
        .any(|end| now.duration_since(end) < RECENT_RESTART);
    is_ready(pod) && pod.metadata.deletion_timestamp.is_none() && !has_just_restarted
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
    })
}

fn statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|it| {
        it.container_statuses
            .iter()
            .chain(&it.init_container_statuses)
            .flatten()
    })
}

/// Returns how long a probe takes to report a failure. The API server has filled in the probe's
/// defaults.
fn seconds_to_fail(probe: &Probe) -> u64 {
    let [period, failures, timeout] = [
        probe.period_seconds,
        probe.failure_threshold,
        probe.timeout_seconds,
    ]
    .map(|number| u64::from(number.unwrap_or(0).unsigned_abs()));
    period * failures + timeout
}

/// Describes what makes a node evict its pods, or take none.
fn troubles(node: &Node) -> Vec<String> {
    let (name, Some(status)) = (
        node.metadata.name.as_deref().unwrap_or_default(),
        &node.status,
    ) else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for condition in status.conditions.iter().flatten() {
        if condition.status == "True" && PRESSURES.contains(&condition.type_.as_str()) {
            all.push(format!(
                "the node {name} has {}, and would evict its pods",
                condition.type_
            ));
        }
    }
    for (resource, amount) in status.allocatable.iter().flatten() {
        let is_positive = amount.0.starts_with(|digit| matches!(digit, '1'..='9'));
        if !is_positive && ESSENTIAL_RESOURCES.contains(&resource.as_str()) {
            all.push(format!(
                "the node {name} has no allocatable {resource} left"
            ));
        }
    }
    all
}

fn evicting_taints(node: &Node) -> impl Iterator<Item = String> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let all = node
        .spec
        .iter()
        .flat_map(|spec| spec.taints.iter().flatten());
    let evicting =
        all.filter(|taint| taint.effect == "NoExecute" && !taint.key.starts_with(AUTOMATIC_TAINTS));
    evicting.map(move |taint| format!("the node {name} has the taint {}:NoExecute", taint.key))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: &str = "2026-01-01T12:00:00Z";
    const READY: &str = "/pod/status/conditions/0/status";
    const RESTARTS: &str = "/pod/status/containerStatuses/0/restartCount";
    const PRESSURE: &str = "/node/status/conditions/0/status";

    /// Returns a node with one pod, after the edits.
    fn workload(edits: &[(&str, Value)]) -> Workload {
        let mut both = json!({
            "node": { "metadata": { "name": "a" }, "spec": { "taints": [] }, "status": {
                "conditions": [{ "type": "MemoryPressure", "status": "False" }],
                "allocatable": { "memory": "1Gi", "hugepages-2Mi": "0" } } },
            "pod": { "metadata": { "namespace": "shop", "name": "db", "uid": "1" },
                "spec": { "restartPolicy": "Always", "containers": [
                    { "name": "db", "readinessProbe": { "periodSeconds": 5, "failureThreshold": 3, "timeoutSeconds": 1 } }] },
                "status": { "conditions": [{ "type": "Ready", "status": "True" }],
                    "containerStatuses": [{ "restartCount": 2, "lastState": {} }] } },
        });
        for (pointer, value) in edits {
            *both.pointer_mut(pointer).expect(pointer) = value.clone();
        }
        let node = serde_json::from_value(both["node"].take()).expect("a Node");
        Workload {
            nodes: vec![node],
            pods: vec![serde_json::from_value(both["pod"].take()).expect("a Pod")],
        }
    }

    fn harm(before: &[(&str, Value)], after: &[(&str, Value)]) -> String {
        let baseline = Baseline::of(&workload(before), NOW.parse().expect("a time"));
        format!("{:?}", baseline.harm(&workload(&[before, after].concat())))
    }

    #[test]
    fn what_a_change_does_to_pods_is_named() {
        let evicted = (
            "/pod/status",
            json!({ "phase": "Failed", "reason": "Evicted", "message": "low on memory" }),
        );
        let taint = |key| {
            (
                "/node/spec/taints",
                json!([{ "key": key, "effect": "NoExecute" }]),
            )
        };
        let replaced = ("/pod/metadata/uid", json!("2"));
        for (after, expected) in [
            (vec![], "None"),
            (
                vec![(PRESSURE, json!("True"))],
                "Lasting(\"the node a has MemoryPressure",
            ),
            (
                vec![("/node/status/allocatable/memory", json!("0Ki"))],
                "Lasting(\"the node a has no allocatable memory",
            ),
            (
                vec![evicted],
                "Lasting(\"the pod shop/db has ended as Evicted: low on memory",
            ),
            (vec![(RESTARTS, json!(3))], "None"),
            (
                vec![(READY, json!("False"))],
                "Passing(\"the pod shop/db is no longer Ready",
            ),
            (
                vec![replaced.clone(), taint("typo")],
                "Lasting(\"the node a has the taint typo:NoExecute",
            ),
            (
                vec![replaced, taint("node.kubernetes.io/not-ready")],
                "None",
            ),
            (vec![taint("tolerated")], "None"),
        ] {
            let found = harm(&[], &after);
            assert!(found.contains(expected), "{after:?}: {found}");
        }
        let baseline = Baseline::of(&workload(&[]), Timestamp::UNIX_EPOCH);
        assert_eq!(
            baseline.restarts(&workload(&[(RESTARTS, json!(3))])),
            [("shop/db".to_owned(), 3)].into()
        );
    }

    #[test]
    fn what_was_wrong_before_holds_up_nothing() {
        let last_end =
            json!({ "terminated": { "exitCode": 1, "finishedAt": "2026-01-01T11:58:00Z" } });
        let crashing = ("/pod/status/containerStatuses/0/lastState", last_end);
        for before in [
            (READY, json!("False")),
            crashing,
            ("/pod/spec/restartPolicy", json!("OnFailure")),
        ] {
            let before = [before, (PRESSURE, json!("True"))];
            assert_eq!(
                harm(&before, &[(READY, json!("False")), (RESTARTS, json!(3))]),
                "None",
                "{before:?}"
            );
        }
    }

    #[test]
    fn pods_are_watched_for_as_long_as_their_probes_need() {
        let period = "/pod/spec/containers/0/readinessProbe/periodSeconds";
        for (seconds, expected) in [(5, 16), (3600, MAX_PROBE_SECONDS)] {
            let baseline = Baseline::of(
                &workload(&[(period, json!(seconds))]),
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(baseline.probe_time().as_secs(), expected);
        }
    }
}
