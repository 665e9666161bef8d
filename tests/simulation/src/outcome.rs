//! The state in which a run ends, without what is left to chance: generated names, nodes, addresses
//! and times.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::objects::{Object, Objects};

/// What counts of each kind, beside its name, its owners, its finalizers and whether it is being
/// deleted.
const FIELDS: [(&str, &[&str]); 15] = [
    ("ConfigMap", &[]),
    ("CronJob", &["status.active"]),
    (
        "DaemonSet",
        &[
            "status.desiredNumberScheduled",
            "status.numberReady",
            "status.numberMisscheduled",
        ],
    ),
    (
        "Deployment",
        &[
            "status.replicas",
            "status.updatedReplicas",
            "status.availableReplicas",
        ],
    ),
    (
        "Job",
        &[
            "status.active",
            "status.completedIndexes",
            "status.uncountedTerminatedPods",
        ],
    ),
    ("Namespace", &["status.phase"]),
    ("Node", &["spec.taints"]),
    ("PersistentVolume", &["status.phase"]),
    ("PersistentVolumeClaim", &["status.phase"]),
    ("Pod", &["status.phase"]),
    (
        "PodDisruptionBudget",
        &[
            "status.currentHealthy",
            "status.disruptionsAllowed",
            "status.disruptedPods",
        ],
    ),
    (
        "ReplicaSet",
        &["spec.replicas", "status.replicas", "status.readyReplicas"],
    ),
    ("Secret", &[]),
    ("Service", &[]),
    (
        "StatefulSet",
        &[
            "status.replicas",
            "status.updatedReplicas",
            "status.readyReplicas",
        ],
    ),
];

/// One line for each object, sorted.
pub fn summary(objects: &Objects) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, fields) in FIELDS {
        lines.extend(
            objects
                .all(kind)
                .filter(|object| !is_history(objects, object))
                .map(|object| line(object, fields)),
        );
    }
    let mut endpoints: BTreeMap<&str, usize> = BTreeMap::new();
    for slice in objects.all("EndpointSlice") {
        *endpoints
            .entry(slice.label("kubernetes.io/service-name"))
            .or_default() += slice.items("endpoints").len();
    }
    lines.extend(
        endpoints
            .into_iter()
            .map(|(service, count)| format!("Service {service} has {count} endpoints")),
    );
    lines.push(format!("{} IPAddresses", objects.all("IPAddress").count()));
    lines.sort();
    lines
}

/// It is done with and kept by an owner that lives. How many there are of those depends on the way
/// that the run took.
fn is_history(objects: &Objects, object: &Value) -> bool {
    let is_done = match object.kind() {
        "Pod" => matches!(object.text("status.phase"), "Succeeded" | "Failed"),
        "ReplicaSet" => object.number("spec.replicas") + object.number("status.replicas") == 0,
        "Job" => object.has_condition("Complete"),
        _ => false,
    };
    let lives = |owner: &Value| {
        objects
            .with_uid(owner.text("kind"), owner.text("uid"))
            .is_some()
    };
    is_done
        && object.owners().iter().any(lives)
        && object.items("metadata.finalizers").is_empty()
        && !object.is_terminating()
}

fn line(object: &Value, fields: &[&str]) -> String {
    let generated = object.text("metadata.generateName");
    let is_generated = !generated.is_empty()
        && object
            .label("statefulset.kubernetes.io/pod-name")
            .is_empty();
    let name = if is_generated {
        generated
    } else {
        object.name()
    };
    let mut facts: Vec<String> = fields
        .iter()
        .map(|field| format!("{field}={}", object.at(field)))
        .collect();
    let flags = [
        ("terminating", object.is_terminating()),
        ("ready", object.has_condition("Ready")),
        ("complete", object.has_condition("Complete")),
        ("addressed", !object.text("spec.podCIDR").is_empty()),
        (
            "behind",
            (1..object.number("metadata.generation"))
                .contains(&object.number("status.observedGeneration")),
        ),
    ];
    facts.extend(
        flags
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(flag, _)| flag.to_owned()),
    );
    let owners: Vec<&str> = object
        .owners()
        .iter()
        .map(|owner| owner.text("name"))
        .collect();
    let more = json!([object.image(), owners, object.items("metadata.finalizers")]);
    format!("{} {name} {} {more}", object.kind(), facts.join(" "))
}

/// What only one of two summaries has.
pub fn difference(expected: &[String], found: &[String]) -> String {
    let mut counts: BTreeMap<&str, i32> = BTreeMap::new();
    expected
        .iter()
        .for_each(|line| *counts.entry(line).or_default() -= 1);
    found
        .iter()
        .for_each(|line| *counts.entry(line).or_default() += 1);
    counts
        .into_iter()
        .filter(|(_, count)| *count != 0)
        .map(|(line, count)| format!("\n    {count:+} {line}"))
        .collect()
}
