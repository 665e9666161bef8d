//! The objects on which those of a problem depend. Only their changes are listed with it.

use std::collections::BTreeSet;

use super::prelude::*;
use crate::view::history::Change;

/// These kinds act on the pods and requests of a namespace without being named.
const OF_NAMESPACE: [&str; 3] = ["LimitRange", "NetworkPolicy", "ResourceQuota"];
/// A client depends on the objects of these kinds that have the name of a host in its spec.
const OF_SERVER: [&str; 3] = ["Service", "Deployment", "StatefulSet"];
/// These kinds act on the requests of all namespaces.
const OF_ADMISSION: [&str; 6] = [
    "MutatingAdmissionPolicy",
    "MutatingAdmissionPolicyBinding",
    "MutatingWebhookConfiguration",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
    "ValidatingWebhookConfiguration",
];

pub struct Dependencies<'a> {
    problem: &'a Problem,
    named: BTreeSet<Ref>,
    namespaces: BTreeSet<&'a str>,
}

impl<'a> Dependencies<'a> {
    pub fn of(inquiry: &Inquiry, problem: &'a Problem, nodes: &[Node]) -> Self {
        // A node does not depend on the workloads through which it was found.
        let is_of_node = problem.object.kind == "Node";
        let chain = problem.chain.iter().filter(|_| !is_of_node);
        let own = chain.map(|link| &link.object).chain([&problem.object]);
        let own = Vec::from_iter(own.chain(&problem.involved));
        let mut namespaces = BTreeSet::from_iter(own.iter().map(|it| &*it.namespace));
        namespaces.remove("");

        let mut named = BTreeSet::from_iter(own.into_iter().cloned());
        named.extend(nodes.iter().map(|node| node.to_ref()));
        let of_namespaces = namespaces.iter();
        named.extend(of_namespaces.map(|name| Ref::new("Namespace", "", name)));
        if !is_of_node && let Some(pod) = problem.pod(inquiry) {
            named.extend(of_pod(inquiry, &pod, &problem.cause));
        }
        Dependencies {
            problem,
            named,
            namespaces,
        }
    }

    pub fn are_touched_by(&self, change: &Change) -> bool {
        let is_named = || self.named.contains(&change.object());
        match &*change.action {
            // What is named and new has come with the workload.
            "created" => change.kind != "Node" && self.depend_on_unnamed(change),
            "updated" if change.edits().next().is_none() => false,
            "updated" | "deleted" => is_named() || self.depend_on_unnamed(change),
            _ => false,
        }
    }

    fn depend_on_unnamed(&self, change: &Change) -> bool {
        let (cause, kind) = (&self.problem.cause, &*change.kind);
        let is_network = matches!(cause, Cause::Network(_) | Cause::Route(_) | Cause::Path(_));
        let connects = is_network || cause.is(Tag::Failing);
        match (kind, &*change.namespace) {
            ("Node", _) => matches!(cause, Cause::Pod(Unschedulable(..)) | Cause::Path(_)),
            ("ConfigMap", keelson_corefile::NAMESPACE) if change.name == keelson_corefile::NAME => {
                connects || matches!(cause, Cause::Node(NameServersFail(..)))
            }
            // The gateway and the load balancers have their settings there.
            ("ConfigMap", "kube-system") | ("IngressClass" | "GatewayClass", _) => {
                matches!(cause, Cause::Route(_) | Cause::Network(NoAddress(_)))
            }
            // Network plugins and storage drivers run there.
            ("DaemonSet", "kube-system") => {
                matches!(cause, Cause::Node(_) | Cause::Path(_) | Cause::Storage(_))
                    || matches!(cause, Cause::Pod(SandboxFailed(..)))
            }
            ("StorageClass" | "CSIDriver", _) => matches!(cause, Cause::Storage(_)),
            _ if OF_ADMISSION.contains(&kind) => matches!(cause, Cause::Admission(_)),
            // A new restriction is among the details where it is at fault.
            (_, namespace) if OF_NAMESPACE.contains(&kind) && change.action != "created" => {
                self.namespaces.contains(namespace) && (connects || kind != "NetworkPolicy")
            }
            _ => false,
        }
    }
}

/// Returns what a pod's spec names, as far as the pod has come to use it.
fn of_pod(inquiry: &Inquiry, pod: &Pod, cause: &Cause) -> Vec<Ref> {
    let beside = |kind: &str, name: &str| Ref::new(kind, &pod.namespace, name);
    let mut named = vec![
        inquiry.workload_of(pod),
        beside("ServiceAccount", &pod.spec.service_account_name),
        Ref::new("PriorityClass", "", &pod.spec.priority_class_name),
        Ref::new("RuntimeClass", "", &pod.spec.runtime_class_name),
    ];
    let pull_secrets = pod.spec.image_pull_secrets.iter();
    named.extend(pull_secrets.map(|secret| beside("Secret", &secret.name)));
    for name in pod.claims() {
        let claim = inquiry.find::<Claim>(&pod.namespace, &name);
        named.extend(claim.map(|it| Ref::new("PersistentVolume", "", &it.spec.volume_name)));
        named.push(beside("PersistentVolumeClaim", &name));
    }
    if cause.is(Tag::Unstarted) {
        return named;
    }
    named.extend(pod.all_uses().map(|used| used.object));
    for (host, _) in pod.containers().flat_map(Container::hosts) {
        let mut labels = host.split('.');
        let name = labels.next().unwrap_or_default();
        let namespace = labels.next().unwrap_or(&pod.namespace);
        named.extend(OF_SERVER.map(|kind| Ref::new(kind, namespace, name)));
    }
    named
}
