//! What becomes of the Nodes, and of what is tied to them.

use std::collections::HashSet;

use keelson_client::offline::KEEP_PODS_LABEL;
use keelson_mesh::TUNNEL_LABEL;
use keelson_objects::meta;
use keelson_objects::value::merge_patch;
use keelson_objects::virtual_ips::EXCLUDED_LABEL;
use serde_json::{Value, json};

use super::{Target, has_finished};
use crate::import::object::{self, Object, items, text};
use crate::import::report::Report;

/// On a Node whose machine still runs the old cluster. The value says whether the Node was cordoned
/// before, as `true` or `false`.
const AWAITS_IMPORT: &str = "keelson.dev/awaits-import";

/// Flannel notes on each Node how it reaches that.
pub const FLANNEL_BACKEND: &str = "flannel.alpha.coreos.com/backend-type";
/// k3s's ServiceLB has this label on its pods, and tolerates these taints.
const BALANCER_LABEL: &str = "svccontroller.k3s.cattle.io/svcname";
const TOLERATED: [&str; 3] = [
    "CriticalAddonsOnly",
    "node-role.kubernetes.io/",
    "node.kubernetes.io/",
];

/// Labels the nodes so that a tunnel stays a tunnel, and a node stays without load balancers if its
/// taint has kept ServiceLB away.
pub(super) fn keep_network(objects: &mut [Object], target: &Target<'_>, report: &mut Report) {
    if target.is_new_machine {
        return;
    }
    let balancers =
        object::all(objects, "pods").filter(|pod| meta::label(pod, BALANCER_LABEL).is_some());
    let balancing: HashSet<String> = balancers
        .map(|pod| text(pod, "/spec/nodeName").to_owned())
        .collect();
    let has_others = object::all(objects, "nodes").count() > 1;
    for node in objects.iter_mut().filter(|object| object.is("nodes")) {
        let node = &mut node.value;
        if meta::annotation(node, FLANNEL_BACKEND).is_some_and(|backend| backend != "host-gw") {
            node["metadata"]["labels"][TUNNEL_LABEL] = "always".into();
            let port = "The tunnel between the nodes moves to UDP port 4790. Open Keelson's ports in their firewalls first.";
            report.problems.extend(has_others.then(|| port.to_owned()));
        }
        let keeps_away = |taint: &Value| {
            let is_tolerated = TOLERATED
                .iter()
                .any(|it| text(taint, "/key").starts_with(it));
            !is_tolerated && taint["effect"] != "PreferNoSchedule"
        };
        let is_left_out = !balancing.is_empty() && !balancing.contains(meta::name(node));
        if is_left_out && items(node, "/spec/taints").iter().any(keeps_away) {
            node["metadata"]["labels"][EXCLUDED_LABEL] = "true".into();
        }
    }
}

pub fn is_waiting(node: &Value) -> bool {
    meta::annotation(node, AWAITS_IMPORT).is_some()
}

/// Returns the merge patch for a node that has yet to follow. It gets no new pods. Those that it
/// has go on running under the old kubelet, so they are not replaced if that falls silent: a second
/// copy might write to the same volume.
pub fn hold(node: &Value) -> Value {
    let was_cordoned = (node["spec"]["unschedulable"] == true).to_string();
    let was_cordoned = meta::annotation(node, AWAITS_IMPORT).unwrap_or(&was_cordoned);
    let metadata = json!({ "annotations": { AWAITS_IMPORT: was_cordoned }, "labels": { KEEP_PODS_LABEL: "true" } });
    json!({ "metadata": metadata, "spec": { "unschedulable": true } })
}

/// Returns the merge patch that undoes [`hold`], or `None` if the node is not held.
pub fn release(node: &Value) -> Option<Value> {
    let unschedulable = (meta::annotation(node, AWAITS_IMPORT)? == "true").then_some(true);
    let metadata =
        json!({ "annotations": { AWAITS_IMPORT: null }, "labels": { KEEP_PODS_LABEL: null } });
    Some(json!({ "metadata": metadata, "spec": { "unschedulable": unschedulable } }))
}

pub(super) fn prepare(objects: &mut Vec<Object>, target: &Target<'_>) {
    if target.is_new_machine {
        return objects.retain_mut(|object| detach(object, target.node));
    }
    for object in objects {
        let is_own_pod = object.is("pods") && object.value["spec"]["nodeName"] == target.node;
        let patch = match object.is("nodes") && object.name() != target.node {
            true => Some(hold(&object.value)),
            false => interrupt(&object.value).filter(|_| is_own_pod),
        };
        patch.inspect(|patch| merge_patch(&mut object.value, patch));
    }
}

/// Returns the merge patch that fails a pod which has started and must not restart. The agent would
/// run it a second time, since it finds no trace of the first.
pub fn interrupt(pod: &Value) -> Option<Value> {
    let mut statuses = ["/status/initContainerStatuses", "/status/containerStatuses"]
        .into_iter()
        .flat_map(|it| items(pod, it));
    let has_started = statuses.any(|status| {
        status["state"]["running"].is_object() || status["state"]["terminated"].is_object()
    });
    if pod["spec"]["restartPolicy"] != "Never" || !has_started || has_finished(pod) {
        return None;
    }
    // A Job's podFailurePolicy can tell by this condition that the pod is not to blame.
    let disrupted =
        json!({ "type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet" });
    Some(json!({ "status": {
        "phase": "Failed",
        "reason": "Terminated",
        "message": "The pod was terminated when keelson import took over its node.",
        "conditions": [disrupted, { "type": "Ready", "status": "False", "reason": "PodFailed" }],
        "containerStatuses": null,
        "initContainerStatuses": null,
    } }))
}

/// Unties an object from the old machines and their keys. Returns false if nothing is left of it.
fn detach(object: &mut Object, node: &str) -> bool {
    if object.is("nodes") {
        let metadata = json!({ "annotations": null, "managedFields": null });
        let spec = json!({ "unschedulable": null, "providerID": null, "taints": null });
        merge_patch(
            &mut object.value,
            &json!({ "metadata": metadata, "spec": spec, "status": null }),
        );
        return object.name() == node;
    }
    if object.is("pods") {
        let is_lone = meta::controller(&object.value).is_none()
            && meta::deletion_timestamp(&object.value).is_none();
        let is_kept = is_lone && !has_finished(&object.value);
        object.value["status"] = json!({ "phase": "Pending" });
        merge_patch(&mut object.value, &json!({ "spec": { "nodeName": null } }));
        return is_kept;
    }
    if object.is("secrets") && object.value["type"] == "kubernetes.io/service-account-token" {
        merge_patch(
            &mut object.value,
            &json!({ "data": { "token": null, "ca.crt": null } }),
        );
    }
    let of_machines = [
        "csinodes.storage.k8s.io",
        "resourceslices.resource.k8s.io",
        "volumeattachments.storage.k8s.io",
    ];
    !of_machines.iter().any(|resource| object.is(resource))
}
