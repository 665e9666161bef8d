//! The objects of the old cluster's own parts, whose work Keelson does itself.

use std::collections::HashSet;

use keelson_objects::meta;
use serde_json::Value;

use super::Target;
use crate::import::object::{self, Object, items, text};
use crate::import::report::Report;

const DNS: &str = "CoreDNS. The ConfigMap coredns-custom still counts";
const UPGRADES: &str =
    "The Plans that upgrade k3s, which would cordon the nodes. Use `keelson upgrade`";
const METRICS: &str = "metrics-server";
const PROVISIONER: &str = "local-path-provisioner";
const CONTROL_PLANE: &str = "The control plane and its datastore";

/// The Addons of k3s that go, by the annotation that k3s gives to their objects.
const ADDONS: [(&str, &str); 9] = [
    ("aggregated-metrics-reader", METRICS),
    ("auth-delegator", METRICS),
    ("auth-reader", METRICS),
    ("coredns", DNS),
    ("local-storage", PROVISIONER),
    ("metrics-apiservice", METRICS),
    ("metrics-server-deployment", METRICS),
    ("metrics-server-service", METRICS),
    ("resource-reader", METRICS),
];

/// Removes the objects of the replaced parts, and all that only they own.
pub fn remove(objects: &mut Vec<Object>, target: &Target<'_>, report: &mut Report) {
    let mut removed = HashSet::new();
    objects.retain(|object| {
        if target.is_new_machine
            && is_static_pod(&object.value)
            && !object::is_control_plane(&object.value)
        {
            let title = object.title();
            report.lose(
                "static-pods",
                format!("{title} is a static pod. Copy its file, and set pod-manifest-path."),
            );
        }
        let part = part_of(object).filter(|part| !(target.has_own_dns && *part == DNS));
        let Some(part) = part else { return true };
        report.replaced.insert(part.to_owned());
        removed.insert(meta::uid(&object.value).to_owned());
        false
    });
    // The garbage collector would delete these too, but only after their pods had started.
    loop {
        let before = objects.len();
        objects.retain(|object| {
            let owners = meta::owner_references(&object.value);
            let is_orphan = !owners.is_empty()
                && owners
                    .iter()
                    .all(|owner| removed.contains(text(owner, "/uid")));
            !(is_orphan && removed.insert(meta::uid(&object.value).to_owned()))
        });
        if objects.len() == before {
            return;
        }
    }
}

/// Returns the keys of the Services that k3s's own load balancer serves.
pub fn balanced_services(objects: &[Object]) -> HashSet<String> {
    object::all(objects, "daemonsets.apps")
        .filter_map(balanced_service)
        .collect()
}

fn balanced_service(daemon_set: &Value) -> Option<String> {
    let label = |name| meta::label(daemon_set, &format!("svccontroller.k3s.cattle.io/{name}"));
    Some(format!("{}/{}", label("svcnamespace")?, label("svcname")?))
}

fn is_static_pod(pod: &Value) -> bool {
    meta::annotation(pod, "kubernetes.io/config.mirror").is_some()
}

/// Returns the replaced part to which an object belongs, as the report names it.
fn part_of(object: &Object) -> Option<&'static str> {
    let (value, key) = (&object.value, meta::key(&object.value));
    // Pods know the cluster DNS by this Service's address, and claims know their class by name.
    if object.is("services") && key == "kube-system/kube-dns"
        || object.is("storageclasses.storage.k8s.io")
    {
        return None;
    }
    let annotation = |name| {
        meta::annotation(value, &format!("objectset.rio.cattle.io/{name}")).unwrap_or_default()
    };
    let addon = ADDONS
        .iter()
        .find(|(name, _)| annotation("owner-name") == *name);
    if let Some((_, part)) = addon.filter(|_| annotation("owner-gvk").ends_with("Kind=Addon")) {
        return Some(part);
    }
    if object.is("plans.upgrade.cattle.io") {
        return text(value, "/spec/upgrade/image")
            .contains("k3s")
            .then_some(UPGRADES);
    }
    if object.is("deployments.apps") {
        let containers = items(value, "/spec/template/spec/containers");
        let is_provisioner = object.name().ends_with(PROVISIONER)
            || containers
                .iter()
                .any(|it| text(it, "/image").contains(PROVISIONER));
        return is_provisioner
            .then_some(PROVISIONER)
            .or((key == "kube-system/coredns").then_some(DNS));
    }
    if object.is("daemonsets.apps") {
        return match object.name() {
            _ if key == "kube-system/kube-proxy" => Some("kube-proxy"),
            name if name.starts_with("kube-flannel") => Some("Flannel"),
            _ => balanced_service(value)
                .map(|_| "ServiceLB. LoadBalancer Services keep the nodes' addresses"),
        };
    }
    is_of_control_plane(object, &key).then_some(CONTROL_PLANE)
}

/// Whether the old control plane has made the object for its own use.
fn is_of_control_plane(object: &Object, key: &str) -> bool {
    let value = &object.value;
    let in_system = key.strip_prefix("kube-system/").unwrap_or_default();
    let (group, _) = meta::split_api_version(meta::api_version(value));
    let is_built_in = group.is_empty() || group.ends_with(".k8s.io");
    match object.resource.as_str() {
        _ if !is_built_in => false,
        "apiservices" => meta::label(value, "kube-aggregator.kubernetes.io/automanaged").is_some(),
        // With its own ConfigMap, `kubeadm reset` would take the new cluster for its own.
        "configmaps" => matches!(
            in_system,
            "extension-apiserver-authentication" | "kubeadm-config"
        ),
        "endpoints" | "endpointslices" => key == "default/kubernetes",
        "leases" => {
            let is_of_a_server =
                in_system.starts_with("apiserver-") || in_system.starts_with("k3s");
            is_of_a_server
                || object::CONTROL_PLANE.contains(&in_system)
                || key.starts_with("kube-node-lease/")
        }
        // The agent makes new mirrors for the static pods that it runs.
        "pods" => is_static_pod(value),
        "secrets" => {
            let is_of_k3s = in_system == "k3s-serving" || in_system.ends_with(".node-password.k3s");
            is_of_k3s || value["type"] == "bootstrap.kubernetes.io/token"
        }
        _ => false,
    }
}
