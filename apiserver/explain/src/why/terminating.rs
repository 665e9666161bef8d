//! An object that was deleted and is still there: its finalizers, who should remove them, and what they wait for.

use keelson_objects::meta;
use keelson_objects::storage::{CLAIM_PROTECTION, VOLUME_PROTECTION, directories, snapshots};
use serde_json::Value;

use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use super::{pod, processes};
use crate::fields::Fields;
use crate::objects::{
    PODS, Ref, claims_of, condition_if, duration, group_and_kind, has_ended, is_leaving, mentions, node_of,
};
use crate::view::parsed;

/// Seconds in which a controller that runs has removed its finalizer.
const PROMPT: i64 = 5;
/// Objects that are followed of what a namespace or an owner waits for.
const MAX_DEPENDENTS: usize = 200;

pub fn object(inquiry: &Inquiry, object: &Value) -> Finding {
    // For a pod it is the end of the grace period.
    let overdue = inquiry.age(meta::deletion_timestamp(object).unwrap_or_default());
    let mut causes = Vec::new();
    if group_and_kind(object) == ("", "Pod") && !node_of(object).is_empty() && !has_ended(object) {
        causes = pod::of_node(inquiry, object, node_of(object));
        if causes.is_empty() && overdue < 0 {
            let state = format!("is shutting down, and has {} of its grace period left", duration(-overdue));
            return Finding::new(state, processes::of_pod(inquiry, object));
        }
    }
    if group_and_kind(object) == ("", "Namespace") {
        causes = namespace(inquiry, object);
    }
    causes.extend(meta::finalizers(object).flat_map(|finalizer| held_by(inquiry, object, finalizer, overdue)));
    if causes.is_empty() && meta::kind(object) == "Pod" && overdue > 6 * PROMPT {
        let (this, late) = (Ref::of(object), duration(overdue));
        let message = format!("the node of {this} has not confirmed its end, {late} after its grace period");
        causes.push(
            Cause::new("NotStopped", this, message, "on that node: keelson logs nodeagent").keyed(node_of(object)),
        );
    }
    let since = overdue + meta::deletion_grace_period_seconds(object).unwrap_or(0);
    Finding::new(format!("has been Terminating for {}", duration(since)), causes)
}

fn held_by(inquiry: &Inquiry, object: &Value, finalizer: &str, overdue: i64) -> Vec<Cause> {
    let (this, namespace) = (Ref::of(object), meta::namespace(object));
    let behind = match finalizer {
        CLAIM_PROTECTION => {
            let mut pods = inquiry.entries(PODS, namespace);
            pods.retain(|pod| mentions(pod, &this.name));
            let users = parsed(&pods).filter(|pod| !node_of(pod).is_empty() && claims_of(pod).contains(&this.name));
            let in_use = |pod: Value| match is_leaving(&pod) {
                true => inquiry.follow(&pod).causes,
                false => {
                    let message =
                        format!("{this} is kept by its finalizer {finalizer} while {} uses it", Ref::of(&pod));
                    let next = match inquiry.workload_of(&pod) {
                        own if own.kind == "Pod" => format!("delete {own}"),
                        workload => format!("delete {workload}, or take the volume out of it"),
                    };
                    vec![Cause::new("InUse", this.clone(), message, next)]
                }
            };
            return users.flat_map(in_use).collect();
        }
        VOLUME_PROTECTION if object.sub("status").text("phase") == "Bound" => {
            let claim = object.sub("spec").sub("claimRef");
            let claim = Ref::new("PersistentVolumeClaim", claim.text("namespace"), claim.text("name"));
            let message = format!("{this} is kept by its finalizer {finalizer} while it is bound to {claim}");
            return vec![Cause::new("InUse", this, message, format!("kubectl delete {}", claim.arguments()))];
        }
        "foregroundDeletion" => leaving(inquiry, namespace, |_| true, meta::uid(object)),
        "customresourcecleanup.apiextensions.k8s.io" => {
            let (group, plural) = (object.sub("spec").text("group"), object.at(&["spec", "names"]).text("plural"));
            leaving(inquiry, "", |resource| resource == (group, plural), "")
        }
        VOLUME_PROTECTION | "orphan" | "batch.kubernetes.io/job-tracking" => Vec::new(),
        snapshots::FINALIZER if !namespace.is_empty() => {
            let message = format!("{this} is kept while a claim is restored from it or rolled back to it");
            let next = "wait for that claim, or delete it if it is new and not needed";
            return vec![Cause::new("InUse", this, message, next).advisory(overdue < 12 * PROMPT)];
        }
        directories::FINALIZER | snapshots::FINALIZER => {
            let node = meta::label(object, directories::NODE).unwrap_or_default();
            let data = if finalizer == snapshots::FINALIZER { "data" } else { "directory" };
            let message = format!("{this} is kept until the agent of node {node} has deleted its {data}");
            let next =
                "start that node, or see its agent's log. Without the finalizer, the data would stay on its disk";
            return vec![Cause::new("Finalizer", this, message, next).advisory(overdue < 12 * PROMPT)];
        }
        _ => return vec![foreign(object, finalizer).advisory(overdue < PROMPT)],
    };
    if !behind.is_empty() || overdue < 12 * PROMPT {
        return inquiry.causes_of(behind);
    }
    let message = format!("{this} is kept by its finalizer {finalizer}, which the cluster's own controllers remove");
    vec![Cause::new("Finalizer", this, message, "see whether they run: keelson status")]
}

fn foreign(object: &Value, finalizer: &str) -> Cause {
    let (this, field) = (Ref::of(object), format!("v:\"{finalizer}\""));
    let managers = object.sub("metadata").items("managedFields").iter();
    let mut owners = managers.filter(|entry| entry.at(&["fieldsV1", "f:metadata", "f:finalizers"]).present(&field));
    let who = match owners.next().map(|entry| entry.text("manager")) {
        Some(manager) if manager.starts_with("kubectl") || manager == "helm" => {
            format!("which was set with {manager}, and which no controller has removed")
        }
        Some(manager) => format!("which {manager} has set and should remove"),
        None => "which the controller that has set it should remove".to_owned(),
    };
    let index = meta::finalizers(object).position(|own| own == finalizer).unwrap_or(0);
    let patch = format!(
        r#"kubectl patch {} --type=json -p '[{{"op":"remove","path":"/metadata/finalizers/{index}"}}]'"#,
        this.arguments()
    );
    let message = format!("{this} is kept by its finalizer {finalizer}, {who}");
    let next = match this.kind.contains("Volume") {
        true => "start that controller. Without the finalizer, the volume's data would stay behind in its storage"
            .to_owned(),
        false => {
            format!("start that controller. Only if it is gone for good and has nothing left to clean up: {patch}")
        }
    };
    Cause::new("Finalizer", this, message, next).keyed(finalizer)
}

/// The objects that are being deleted, of the chosen resources and with `text` in them, as far as the caller may list them.
pub fn leaving(inquiry: &Inquiry, namespace: &str, is_chosen: impl Fn((&str, &str)) -> bool, text: &str) -> Vec<Value> {
    let mut found = Vec::new();
    for kind in inquiry.kinds().iter().filter(|kind| kind.namespaced() || namespace.is_empty()) {
        let resource = (&*kind.group, &*kind.resource);
        let texts = [r#""deletionTimestamp""#, text];
        let entries = if is_chosen(resource) { inquiry.mentioning(resource, namespace, &texts) } else { Vec::new() };
        found.extend(inquiry.memory.keep(parsed(&entries).filter(is_leaving).take(MAX_DEPENDENTS)));
    }
    found
}

fn namespace(inquiry: &Inquiry, namespace: &Value) -> Vec<Cause> {
    let this = Ref::of(namespace);
    let content = leaving(inquiry, &this.name, |_| true, "");
    let is_explained = !content.is_empty();
    let mut causes = inquiry.causes_of(content);
    let recorded = [
        (
            "NamespaceDeletionDiscoveryFailure",
            true,
            "repair or delete the APIService that is not available: kubectl get apiservices",
        ),
        (
            "NamespaceDeletionContentFailure",
            true,
            "remove what rejects the deletion, such as a webhook whose server is gone",
        ),
        ("NamespaceFinalizersRemaining", !is_explained, "start the controllers that remove these finalizers"),
    ];
    for (kind, _, next) in recorded.into_iter().filter(|(_, is_wanted, _)| *is_wanted) {
        let held = |condition: &Value| {
            Cause::new(
                "ContentRemains",
                this.clone(),
                format!("{this} cannot be emptied: {}", condition.text("message")),
                next,
            )
        };
        causes.extend(condition_if(namespace, kind, "True").map(held));
    }
    for finalizer in namespace.sub("spec").strings("finalizers").filter(|finalizer| *finalizer != "kubernetes") {
        let message = format!("{this} is kept by {finalizer} in its spec.finalizers");
        causes.push(Cause::new(
            "Finalizer",
            this.clone(),
            message,
            "start the controller that removes it, or remove it through the namespace's finalize subresource",
        ));
    }
    causes
}
