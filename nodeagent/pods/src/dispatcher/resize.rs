//! Resizes: what a pod asks for is given where the node has it, and tried again where it may have
//! it later.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use nodeagent_resources::events::{PodEvents, Reason};
use nodeagent_resources::spec;

use super::{Dispatcher, Entry};
use crate::admission::{self, Host};
use crate::{allocation, cgroups, qos, swap};

impl Dispatcher {
    /// Grants a requested resize if it fits on the node, and marks it as pending otherwise. Returns
    /// the pod with its allocated resources in the spec.
    pub(super) fn allocate(&mut self, pod: &Arc<Pod>) -> Arc<Pod> {
        let uid = spec::uid(pod);
        let asked = allocation::asked(pod);
        let Some(entry) = self.entries.get(uid) else {
            return pod.clone();
        };
        if entry.allocation == asked {
            *entry.pending.lock() = None;
            return pod.clone();
        }
        let others: Vec<Arc<Pod>> = self
            .admitted_pods()
            .into_iter()
            .filter(|other| spec::uid(other) != uid)
            .collect();
        let facts = &self.context.node;
        let node = self
            .nodes
            .get("", &facts.name)
            .map(|node| self.without_devices(node));
        let host = Host {
            node: node.as_deref(),
            allocatable: &facts.allocatable,
            apparmor: self.apparmor,
            selinux: admission::enforces_selinux(),
            sysctls: &facts.unsafe_sysctls,
        };
        let forbidden = self.forbidden_resize(&allocation::applied(pod, &entry.allocation), pod);
        let obstacle = forbidden.or_else(|| admission::unallocatable(pod, host, &others));
        self.announce_resize(pod, obstacle.as_ref());
        let Some(entry) = self.entries.get_mut(uid) else {
            return pod.clone();
        };
        if obstacle.is_none() {
            entry.allocation = asked;
        }
        *entry.pending.lock() = obstacle;
        allocation::applied(pod, &entry.allocation)
    }

    /// Returns upstream's reason if the node's CPU or swap policy rules the resize out.
    fn forbidden_resize(&self, present: &Pod, wanted: &Pod) -> Option<Reason> {
        let context = &self.context;
        if swap::forbids_resize(
            present,
            wanted,
            context.swap_for_pods,
            context.node.memory_capacity,
        ) {
            return Some(Reason::new(
                "Infeasible",
                "In-place resize of containers with swap is not supported.",
            ));
        }
        let message =
            "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\"";
        (qos::class(wanted) == qos::Class::Guaranteed
            && context.cpus.forbids_resize(present, wanted))
        .then(|| Reason::new("Infeasible", message))
    }

    /// Emits a ResizeStarted event, or a warning with the `obstacle` unless the resize was already
    /// pending for that reason.
    fn announce_resize(&self, pod: &Pod, obstacle: Option<&Reason>) {
        let events = PodEvents::new(&self.context.recorder, pod);
        let summary = cgroups::summary(pod);
        let known = self
            .entries
            .get(spec::uid(pod))
            .and_then(|entry| entry.pending.lock().clone());
        match obstacle {
            None => events.pod_normal("ResizeStarted", &format!("Pod resize started: {summary}")),
            Some(obstacle)
                if known
                    .as_ref()
                    .is_some_and(|known| known.reason == obstacle.reason) => {}
            Some(Reason { reason, message }) => {
                events.pod_warning(
                    &format!("Resize{reason}"),
                    &format!("Pod resize {reason}: {summary}: {message}"),
                );
            }
        }
    }

    /// Retries the resizes that were deferred for lack of resources, the pod with the highest
    /// priority first. Returns true if there were any.
    pub(super) async fn retry_deferred_resizes(&mut self) -> bool {
        let waits = |entry: &Entry| {
            entry
                .pending
                .lock()
                .as_ref()
                .is_some_and(|reason| reason.reason == "Deferred")
        };
        let waiting: Vec<&String> = self
            .entries
            .iter()
            .filter(|(_, entry)| waits(entry))
            .map(|(uid, _)| uid)
            .collect();
        if waiting.is_empty() {
            return false;
        }
        let is_waiting = |pod: &&Arc<Pod>| waiting.iter().any(|uid| *uid == spec::uid(pod));
        let mut pods: Vec<Arc<Pod>> = self
            .pods
            .store()
            .values()
            .filter(is_waiting)
            .cloned()
            .collect();
        pods.sort_by_key(|pod| std::cmp::Reverse(spec::spec(pod).priority.unwrap_or(0)));
        for pod in pods {
            self.apply(pod).await;
        }
        true
    }
}
