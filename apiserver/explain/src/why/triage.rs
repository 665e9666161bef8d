//! Tells objects that are plainly well without parsing all of them, so that a large cluster takes
//! little longer than its trouble.
//!
//! Each function returns false only if the checks would find nothing in the object's status.

use std::sync::LazyLock;

use apiserver_cache::Entry;
use memchr::memmem::Finder;
use serde::Deserialize;

use crate::model::WorkloadStatus;
use crate::objects::mentions;

/// A pod is well if it runs, has all its conditions and has never lost a container, or if it has
/// succeeded and stays.
pub fn pod(json: &[u8]) -> bool {
    const TEXTS: [&str; 6] = [
        r#""status":{"#,
        r#""phase":"Running""#,
        r#""phase":"Succeeded""#,
        r#""status":"False""#,
        r#""lastState":{"terminated""#,
        r#""deletionTimestamp""#,
    ];
    static FINDERS: LazyLock<[Finder; 6]> = LazyLock::new(|| TEXTS.map(Finder::new));
    let [status, running, succeeded, unmet, restarted, deleted] = &*FINDERS;
    // Only the forward search uses vector instructions.
    let status = &json[status.find_iter(json).last().unwrap_or(0)..];
    let has = |finder: &Finder| finder.find(status).is_some();
    let is_well = (has(running) && !has(unmet) && !has(restarted)) || has(succeeded);
    !is_well || deleted.find(json).is_some()
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Outline {
    spec: Spec,
    status: WorkloadStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    replicas: Option<i64>,
    paused: bool,
    unschedulable: bool,
}

pub fn node(entry: &Entry) -> bool {
    static NO_ROOM: LazyLock<[Finder; 3]> =
        LazyLock::new(|| [r#""memory":"0"#, r#""cpu":"0""#, r#""cpu":"-"#].map(Finder::new));
    let json = entry.to_json();
    let Outline { spec, status } = serde_json::from_slice(&json).unwrap_or_default();
    let holding = status
        .conditions
        .0
        .iter()
        .filter(|it| it.status == "True")
        .map(|it| &it.r#type);
    let may_lack_room = NO_ROOM.iter().any(|finder| finder.find(&json).is_some());
    spec.unschedulable || holding.ne(["Ready"]) || may_lack_room
}

pub fn workload(entry: &Entry) -> bool {
    let Outline { spec, status } = serde_json::from_slice(&entry.to_json()).unwrap_or_default();
    let wanted = spec.replicas.unwrap_or(status.desired_number_scheduled);
    let is_held = spec.paused
        || status.observed_generation == 0
        || status.conditions.get("ReplicaFailure").is_some();
    is_held
        || [status.replicas, status.ready_replicas] != [wanted; 2]
        || ![0, wanted].contains(&status.updated_replicas)
}

pub fn false_condition(entry: &Entry) -> bool {
    mentions(entry, r#""status":"False""#)
}

/// Siblings have names with the same beginning.
pub fn family(pod: &Entry) -> &str {
    let suffix = pod.name().rfind('-').map_or(0, |at| pod.name().len() - at);
    &pod.key()[..pod.key().len() - suffix]
}
