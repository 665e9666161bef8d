//! Whether an eviction has to wait for the pod's replacement. [`keelson_objects::surge`] describes
//! the protocol.

use apiserver_cluster::Cluster;
use apiserver_validation::conditions;
use apiserver_validation::conditions::{condition, is_ready};
use apiserver_validation::fields::{Fields, FieldsMut};
use jiff::Timestamp;
use keelson_objects::status::StatusError;
use keelson_objects::surge::{ANNOTATION, CONDITION, LIFETIME, remaining};
use keelson_objects::{meta, time};
use keelson_volumes::Volume;
use serde_json::{Value, json};

#[derive(Debug, PartialEq)]
pub enum Surge {
    /// Nobody asks for it, or the replacement is Ready.
    Proceed,
    /// The pod is evicted without a replacement, for this reason.
    Impossible(String),
    /// The state of the replacement.
    Wait(String),
}

pub fn is_requested_by(object: &Value) -> bool {
    object.at(&["metadata", "annotations"]).text(ANNOTATION) == "true"
}

/// For a Ready pod. `is_requested` says whether the Eviction itself asks for a surge.
pub fn decide(cluster: &Cluster, pod: &Value, is_requested: bool) -> Surge {
    let namespace = pod.sub("metadata").text("namespace");
    let find = |group, resource, name: &str| {
        cluster
            .cached(group, resource, namespace, name)?
            .value()
            .ok()
    };
    let owner = |object: &Value, resource| {
        let reference = controller_of(object)?;
        find("apps", resource, reference.text("name"))
            .filter(|owner| meta::uid(owner) == reference.text("uid"))
    };
    let set = owner(pod, "replicasets");
    let deployment = set.as_ref().and_then(|set| owner(set, "deployments"));
    if !(is_requested || is_requested_by(pod) || set.iter().chain(&deployment).any(is_requested_by))
    {
        return Surge::Proceed;
    }
    let Some(set) = set else {
        return Surge::Impossible("it does not belong to a Deployment".to_owned());
    };
    if deployment
        .is_some_and(|deployment| deployment.at(&["spec", "strategy"]).text("type") == "Recreate")
    {
        return Surge::Impossible("its Deployment has the strategy Recreate".to_owned());
    }
    for volume in pod.sub("spec").items("volumes") {
        let name = volume.sub("persistentVolumeClaim").text("claimName");
        let holds_pods = |claim: &Value| {
            let volume = cluster.cached(
                "",
                "persistentvolumes",
                "",
                claim.sub("spec").text("volumeName"),
            );
            volume
                .and_then(|volume| volume.value().ok())
                .is_some_and(|volume| Volume::of_value(&volume).hold().is_some())
        };
        if find("", "persistentvolumeclaims", name)
            .is_some_and(|claim| !is_shared(&claim) || holds_pods(&claim))
        {
            return Surge::Impossible(format!(
                "only one node can mount its PersistentVolumeClaim {name}"
            ));
        }
    }
    let (pods, uid) = (cluster.snapshot("", "pods"), meta::uid(&set));
    let pods = pods.iter().flat_map(|pods| pods.in_namespace(namespace));
    let mentioning =
        pods.filter(|pod| std::str::from_utf8(&pod.to_json()).is_ok_and(|json| json.contains(uid)));
    let mut siblings: Vec<Value> = mentioning.filter_map(|pod| pod.value().ok()).collect();
    siblings.retain(|other| controller_of(other).is_some_and(|owner| owner.text("uid") == uid));
    replacement(meta::name(pod), &set, &siblings, time::now())
}

fn controller_of(object: &Value) -> Option<&Value> {
    object
        .sub("metadata")
        .items("ownerReferences")
        .iter()
        .find(|owner| owner.flag("controller") == Some(true))
}

fn is_shared(claim: &Value) -> bool {
    claim
        .sub("spec")
        .strings("accessModes")
        .any(|mode| mode.ends_with("Many"))
}

fn remaining_mark(pod: &Value, now: Timestamp) -> Option<std::time::Duration> {
    remaining(
        time::parse(condition(pod, CONDITION)?.text("lastTransitionTime"))?,
        now,
    )
}

fn replacement(name: &str, set: &Value, siblings: &[Value], now: Timestamp) -> Surge {
    let is_active = |pod: &&Value| {
        !pod.sub("metadata").present("deletionTimestamp")
            && !matches!(pod.sub("status").text("phase"), "Succeeded" | "Failed")
    };
    let others = || {
        siblings
            .iter()
            .filter(is_active)
            .filter(|other| meta::name(other) != name)
    };
    // Marked pods go in the order of their names, so that two evictions at once never count on the
    // same replacement.
    let stays = |other: &&Value| remaining_mark(other, now).is_none() || meta::name(other) > name;
    let staying = others()
        .filter(|other| is_ready(other))
        .filter(stays)
        .count();
    if i64::try_from(staying).unwrap_or(i64::MAX) >= set.sub("spec").int("replicas").unwrap_or(1) {
        return Surge::Proceed;
    }
    let unschedulable = others().find_map(|other| {
        let scheduled = condition(other, "PodScheduled")
            .filter(|scheduled| scheduled.text("status") == "False")?;
        Some(format!(
            "there is no room for pod {}: {}",
            meta::name(other),
            scheduled.text("message")
        ))
    });
    let failure = || {
        Some(format!(
            "no pod can be created: {}",
            condition(set, "ReplicaFailure")?.text("message")
        ))
    };
    let starting = || {
        others()
            .find(|other| !is_ready(other))
            .map(|pod| format!("pod {} is not Ready", meta::name(pod)))
    };
    Surge::Wait(
        unschedulable
            .or_else(failure)
            .or_else(starting)
            .unwrap_or_else(|| "it is being created".to_owned()),
    )
}

pub fn needs_mark(pod: &Value) -> bool {
    remaining_mark(pod, time::now()).is_none_or(|remaining| remaining < LIFETIME * 3 / 4)
}

pub fn mark(pod: &mut Value) {
    let now = time::now_seconds();
    let mut condition = json!({
        "type": CONDITION, "status": "False", "reason": "EvictionRequested",
        "message": "The pod is evicted when its replacement is Ready.",
    });
    // The time of a condition is renewed only when its status changes.
    conditions::set(pod.object("status"), condition.clone(), &now);
    condition.put("status", "True");
    conditions::set(pod.object("status"), condition, &now);
}

/// As for a PodDisruptionBudget, so that every client tries again.
pub fn too_early(state: &str) -> StatusError {
    let message = format!("Cannot evict pod before its replacement is Ready: {state}");
    StatusError::too_many_requests(&message, 0).with_cause("DisruptionBudget", &message, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, state: &str) -> Value {
        let (kind, status) = if state == "unschedulable" {
            ("PodScheduled", "False")
        } else {
            ("Ready", "True")
        };
        let status = if state == "starting" { "False" } else { status };
        let conditions =
            json!([{ "type": kind, "status": status, "message": "0/2 nodes are available" }]);
        let mut pod =
            json!({ "metadata": { "name": name }, "status": { "conditions": conditions } });
        match state {
            "marked" => mark(&mut pod),
            "terminating" => pod["metadata"]["deletionTimestamp"] = time::now_seconds().into(),
            _ => {}
        }
        pod
    }

    #[test]
    fn a_pod_goes_when_enough_others_are_ready() {
        let wait = |state: &str| Surge::Wait(state.to_owned());
        for (evicted, replacement_state, expected) in [
            ("a", "ready", Surge::Proceed),
            // The one replacement is that of the first.
            ("b", "ready", wait("it is being created")),
            ("a", "terminating", wait("it is being created")),
            ("a", "starting", wait("pod c is not Ready")),
            (
                "a",
                "unschedulable",
                wait("there is no room for pod c: 0/2 nodes are available"),
            ),
        ] {
            let pods = [
                pod("a", "marked"),
                pod("b", "marked"),
                pod("c", replacement_state),
            ];
            let set = json!({ "spec": { "replicas": 2 } });
            assert_eq!(
                replacement(evicted, &set, &pods, time::now()),
                expected,
                "{evicted} {replacement_state}"
            );
        }
    }

    #[test]
    fn a_mark_is_renewed_before_it_expires() {
        let mut marked = pod("a", "marked");
        assert!(needs_mark(&pod("a", "ready")) && !needs_mark(&marked));
        marked["status"]["conditions"][1]["lastTransitionTime"] =
            time::seconds(time::now() - LIFETIME / 2).into();
        assert!(needs_mark(&marked));
        mark(&mut marked);
        assert!(!needs_mark(&marked));
    }
}
