//! Deployments, and the kinds that keep up pods themselves.

use keelson_objects::meta;
use serde_json::Value;

use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use super::rejection;
use crate::fields::Fields;
use crate::objects::{PODS, REPLICA_SETS, Ref, condition_if, count, duration, listed, phase};
use crate::view::parsed;

/// Seconds for which a pod that its node has ended, and that was replaced, still counts.
const RECENT: i64 = 600;
/// Seconds after which controllers that have written no status are taken to be absent.
const SILENCE: i64 = 30;

fn wanted(workload: &Value) -> i64 {
    match meta::kind(workload) {
        "DaemonSet" => count(workload, "desiredNumberScheduled"),
        _ => workload.sub("spec").int("replicas").unwrap_or(1),
    }
}

fn state(workload: &Value) -> String {
    let ready = count(workload, "readyReplicas") + count(workload, "numberReady");
    let updated = count(workload, "updatedReplicas") + count(workload, "updatedNumberScheduled");
    let (wanted, has_versions) =
        (wanted(workload), matches!(meta::kind(workload), "Deployment" | "StatefulSet" | "DaemonSet"));
    let is_rolling =
        has_versions && ready > 0 && updated < count(workload, "replicas") + count(workload, "currentNumberScheduled");
    let rollout = if is_rolling { format!(", and {updated} of the new version") } else { String::new() };
    format!("has {ready} of {wanted} pods ready{rollout}")
}

/// What is left to say of a workload in whose pods nothing was found.
fn of_itself(inquiry: &Inquiry, workload: &Value) -> Option<Cause> {
    let (this, age) = (Ref::of(workload), inquiry.age(meta::creation_timestamp(workload)));
    if count(workload, "observedGeneration") == 0 {
        let message = format!("the controllers have not reconciled {this} in {}", duration(age));
        return (age >= SILENCE)
            .then(|| Cause::new("NoController", this, message, "see whether they run: keelson status").keyed(""));
    }
    if wanted(workload) > 0 || meta::controller(workload).is_some_and(|owner| owner.text("kind") == "Deployment") {
        return None;
    }
    let cause = if meta::kind(workload) == "DaemonSet" {
        let selector = listed(
            workload
                .at(&["spec", "template", "spec"])
                .entries("nodeSelector")
                .map(|(key, value)| format!("{key}={value}")),
        );
        let message = format!("no node meets the nodeSelector, affinity and tolerations of {this}");
        let cause = Cause::new("NoNodeMatches", this, message, "label a node, or tolerate its taints");
        cause.detail((!selector.is_empty()).then(|| format!("its nodeSelector: {selector}")))
    } else {
        let next = format!("kubectl scale {} --replicas=1", this.arguments());
        Cause::new("ScaledToZero", this.clone(), format!("{this} is scaled to 0 replicas"), next)
    };
    Some(cause.advisory(true))
}

pub fn deployment(inquiry: &Inquiry, deployment: &Value) -> Finding {
    let this = Ref::of(deployment);
    let mut sets = inquiry.memory.hold(parsed(&inquiry.owned(REPLICA_SETS, deployment)));
    let revision =
        |set: &Value| meta::annotation(set, "deployment.kubernetes.io/revision").and_then(|it| it.parse::<i64>().ok());
    sets.sort_by_key(|set| std::cmp::Reverse(revision(set)));
    let mut causes = inquiry.causes_of(sets);
    if causes.is_empty()
        && let Some(failure) = condition_if(deployment, "ReplicaFailure", "True")
    {
        causes = rejection::causes(inquiry, deployment, failure.text("message"));
    }
    if deployment.sub("spec").flag("paused") == Some(true) && count(deployment, "updatedReplicas") < wanted(deployment)
    {
        let next = format!("kubectl rollout resume {}", this.arguments());
        causes.push(Cause::new(
            "Paused",
            this.clone(),
            format!("{this} is paused, so its new version is not rolled out"),
            next,
        ));
    }
    if causes.is_empty()
        && let Some(stalled) = condition_if(deployment, "Progressing", "False")
    {
        causes = match stalled.text("reason") {
            "ReplicaSetCreateError" => rejection::causes(inquiry, deployment, stalled.text("message")),
            _ => {
                let next = format!("check its pods, or roll back: kubectl rollout undo {}", this.arguments());
                vec![Cause::new(
                    "RolloutStalled",
                    this.clone(),
                    format!("the rollout of {this} has stalled: {}", stalled.text("message")),
                    next,
                )]
            }
        };
    }
    if causes.is_empty() {
        causes.extend(of_itself(inquiry, deployment));
    }
    Finding::new(state(deployment), causes)
}

pub fn set(inquiry: &Inquiry, set: &Value) -> Finding {
    let mut causes = match (meta::kind(set), condition_if(set, "ReplicaFailure", "True")) {
        (_, Some(failure)) => rejection::causes(inquiry, set, failure.text("message")),
        ("StatefulSet", _) if count(set, "replicas") < wanted(set) => rejection::last_failure(inquiry, set),
        ("DaemonSet", _) if count(set, "currentNumberScheduled") < wanted(set) => rejection::last_failure(inquiry, set),
        _ => Vec::new(),
    };
    let mut pods = inquiry.suspects(inquiry.owned(PODS, set));
    pods.retain(|pod| phase(pod) != "Failed" || (wanted(set) > 0 && is_recent_loss(inquiry, pod)));
    pods.sort_by_key(|pod| phase(pod) == "Failed");
    causes.extend(inquiry.causes_of(pods));
    if causes.is_empty() {
        causes.extend(of_itself(inquiry, set));
    }
    Finding::new(state(set), causes)
}

/// Failed pods stay around after they were replaced. They matter while the same is likely to happen to their replacements.
pub fn is_recent_loss(inquiry: &Inquiry, pod: &Value) -> bool {
    let is_shutdown = matches!(pod.sub("status").text("reason"), "Terminated" | "NodeShutdown");
    !is_shutdown && inquiry.age(meta::creation_timestamp(pod)) < RECENT
}
