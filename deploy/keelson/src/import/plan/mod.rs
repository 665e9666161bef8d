//! Decides what becomes of each object of the old cluster. Pure.

mod dns;
pub mod nodes;
mod problems;
mod replaced;
#[cfg(test)]
mod tests;
pub mod volumes;

use std::collections::HashSet;

use keelson_machine::cluster::Layout;
use keelson_objects::meta;
use serde_json::{Value, json};

use super::directories::Volume;
use super::object::{self, Object, text};
use super::report::Report;

/// Only the old cluster's own controllers would remove these finalizers.
const ORPHANED_FINALIZERS: [&str; 5] = [
    "service.kubernetes.io/load-balancer-cleanup",
    "svccontroller.k3s.cattle.io/daemonset",
    "wrangler.cattle.io/managed-etcd-controller",
    "wrangler.cattle.io/node",
    "wrangler.cattle.io/on-helm-chart-remove",
];

/// The machine on which the new cluster begins.
pub struct Target<'a> {
    pub layout: &'a Layout,
    /// The old Node that this machine is, or whose name it takes.
    pub node: &'a str,
    pub is_new_machine: bool,
    /// The user runs the cluster's DNS server, which stays.
    pub has_own_dns: bool,
}

pub struct Plan {
    pub objects: Vec<Object>,
    /// The adopted volumes of all nodes, each with the name of the node that has its data now.
    pub volumes: Vec<(String, Volume)>,
}

pub fn make(mut objects: Vec<Object>, target: &Target<'_>, report: &mut Report) -> Plan {
    let balanced = replaced::balanced_services(&objects);
    let volumes = volumes::adopt(&mut objects, target, report);
    if !target.has_own_dns {
        dns::carry_over(&mut objects, target, report);
    }
    nodes::keep_network(&mut objects, target, report);
    replaced::remove(&mut objects, target, report);
    problems::find(&objects, &volumes, target, report);
    nodes::prepare(&mut objects, target);
    objects.retain_mut(|object| adapt(object, &balanced));
    let namespaces = object::all(&objects, "namespaces").count();
    let count = format!(
        "{} objects in {namespaces} namespaces, with their UIDs, owners, status and addresses",
        objects.len()
    );
    report.kept.insert(0, count);
    Plan { objects, volumes }
}

/// Takes from an object what ties it to the old control plane. Returns false if that has completed
/// its deletion.
fn adapt(object: &mut Object, balanced: &HashSet<String>) -> bool {
    if object.is("services") {
        let key = meta::key(&object.value);
        if balanced.contains(&key) {
            clear_status(&mut object.value);
        } else if key == "default/kubernetes"
            && let Some(port) = object.value.pointer_mut("/spec/ports/0/targetPort")
        {
            *port = json!(keelson_machine::cluster::Ports::of(0).api);
        }
    }
    let object = &mut object.value;
    let before = meta::finalizers(object).count();
    ORPHANED_FINALIZERS
        .iter()
        .for_each(|finalizer| meta::remove_finalizer(object, finalizer));
    before == 0
        || meta::finalizers(object).count() > 0
        || meta::deletion_timestamp(object).is_none()
}

/// Removes the status with its managers. Keelson's load balancer leaves a Service alone whose
/// addresses another manager owns.
fn clear_status(object: &mut Value) {
    object["status"] = json!({});
    if let Some(managers) = object
        .pointer_mut("/metadata/managedFields")
        .and_then(Value::as_array_mut)
    {
        managers.retain(|entry| text(entry, "/subresource") != "status");
    }
}

fn has_finished(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}
