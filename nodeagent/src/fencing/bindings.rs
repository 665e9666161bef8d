//! Carries out [`binding::plan`] for the node's pods, and lifts the node's fence when the pods that
//! it names are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::Patch;
use keelson_client::informer::Informer;
use keelson_fencing::binding::{self, Inputs, Step, fence_key};
use keelson_fencing::holder::Watchdog;
use keelson_fencing::membership::Voters;
use keelson_objects::fencing::{FENCE, Fence, REQUEST};
use nodeagent_pods::cgroups;
use nodeagent_pods::context::Context;
use nodeagent_pods::lease_gate::{self, Admissions, is_of_concern};
use nodeagent_resources::spec;
use nodeagent_volumes::kernel::boot_time;
use serde_json::json;

use super::conditions;
use super::supervision::{Supervisor, why_no_lease};
use crate::guard::exchange::{GuardedPod, Orders};

/// The timeout of the writes, and the delay before a failed write is tried again.
const RETRY: Duration = Duration::from_secs(3);

pub struct Binder<'a> {
    pub context: &'a Context,
    pub pods: &'a Informer<Pod>,
    pub nodes: &'a Informer<Node>,
    pub guard: &'a Supervisor,
}

impl Binder<'_> {
    pub async fn run(&self) {
        let name = self.context.node.name.clone();
        let mut nodes = self
            .nodes
            .subscribe_to(move |node| node.metadata.name.as_ref() == Some(&name));
        let (mut pods, mut reports) = (
            self.pods.subscribe_to(is_of_concern),
            self.guard.report.subscribe(),
        );
        let mut is_open = self.pods.synced().await && self.nodes.synced().await;
        while is_open {
            let is_settled = self.reconcile().await;
            is_open = tokio::select! {
                batch = pods.batch() => batch.is_some(),
                batch = nodes.batch() => batch.is_some(),
                changed = reports.changed() => changed.is_ok(),
                () = tokio::time::sleep(RETRY), if !is_settled => true,
            };
        }
    }

    /// Plans and writes the pods' conditions, and lifts the node's fence. Returns false if another
    /// round is needed.
    async fn reconcile(&self) -> bool {
        let node = self.nodes.get("", &self.context.node.name);
        let writes = self.plan(
            node.as_ref()
                .and_then(|node| Voters::of(&node.metadata.annotations)),
        );
        let all =
            futures::future::join_all(writes.iter().map(|(pod, step)| self.write(pod, *step)));
        let lifted = async {
            let Some(node) = node else { return true };
            self.lift_fence(&node).await
        };
        let outcome = tokio::time::timeout(RETRY, futures::future::join(all, lifted)).await;
        writes.is_empty() && outcome.is_ok_and(|(_, is_lifted)| is_lifted)
    }

    /// Updates the guard's orders and the gate, and returns the conditions to write.
    fn plan(&self, voters: Option<Voters>) -> Vec<(Arc<Pod>, Step)> {
        let report = self.guard.report.borrow().clone();
        let held = report.lease.held(boot_time());
        let known = self.guard.orders.borrow().clone();
        let mut orders = Orders {
            settings: self.guard.settings.clone(),
            ..known.unwrap_or_default()
        };
        let (mut admitted, mut writes, mut present, mut needs_lease) =
            (BTreeMap::new(), Vec::new(), BTreeSet::new(), false);
        let pods = self.pods.store();
        for pod in pods.values().filter(|pod| !spec::has_ended(pod)) {
            let uid = spec::uid(pod);
            let ordered = orders.pods.get(uid).map(|guarded| guarded.lease);
            if ordered.is_none() && !is_of_concern(pod) {
                continue;
            }
            present.insert(uid);
            let asks =
                spec::annotation(pod, REQUEST) == Some("true") && self.context.autonomy.is_none();
            let is_wanted = if asks {
                voters.as_ref().map(Voters::are_enough)
            } else {
                Some(false)
            };
            needs_lease |= is_wanted == Some(true);
            let (binding, guarded) = (lease_gate::binding(pod), report.guarded.get(uid).copied());
            match binding::plan(Inputs {
                binding,
                is_wanted,
                ordered,
                guarded,
                held,
            }) {
                Step::Wait => {}
                Step::Guard(lease) => {
                    self.context
                        .lease_gate
                        .guarded
                        .lock()
                        .insert(uid.to_owned());
                    let cgroup = cgroups::parent(&self.context.node.cgroup_root, pod);
                    let directory = self.context.runtime.cgroup_directory(&cgroup);
                    orders.pods.extend(
                        directory.map(|cgroup| (uid.to_owned(), GuardedPod { lease, cgroup })),
                    );
                }
                Step::RunUnder(id) => admitted.extend([(uid.to_owned(), Some(id))]),
                Step::RunUnfenced => admitted.extend([(uid.to_owned(), None)]),
                step @ (Step::Bind(_) | Step::Unbind) => writes.push((pod.clone(), step)),
            }
        }
        let obstacle = match (&voters, held) {
            (None, _) => "The fencing controller has not named the store's voters yet".to_owned(),
            (_, None) => why_no_lease(&report),
            _ => {
                "Either its lease was revoked and it is being replaced, or the API is out of reach"
                    .to_owned()
            }
        };
        self.context.lease_gate.admissions.send_replace(Admissions {
            pods: admitted,
            lease: report.lease,
            obstacle,
        });
        orders
            .pods
            .retain(|uid, pod| present.contains(uid.as_str()) || pod.has_processes());
        orders.voters = voters.unwrap_or(orders.voters);
        // A guard without orders keeps its last pods for as long as they run, so it must first have
        // seen their release.
        let is_needed = needs_lease
            || orders.wants_watchdog()
            || !orders.pods.is_empty()
            || !report.guarded.is_empty();
        let orders = is_needed.then_some(orders);
        if *self.guard.orders.borrow() != orders {
            self.guard.orders.send_replace(orders);
        }
        writes
    }

    async fn write(&self, pod: &Pod, step: Step) {
        let outcome = match step {
            Step::Bind(id) => conditions::bind(self.context, pod, id).await,
            _ => conditions::unbind(self.context, pod).await.map(|()| {
                self.guard.orders.send_if_modified(|orders| {
                    orders
                        .as_mut()
                        .is_some_and(|orders| orders.pods.remove(spec::uid(pod)).is_some())
                });
            }),
        };
        if let Some(error) = outcome
            .err()
            .filter(|error| !error.is_conflict() && !error.is_not_found())
        {
            tracing::warn!(pod = spec::long_name(pod), %error, "cannot write whether a pod has fast failover");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Removes the node's fence once the pods that it names are gone, and returns true if the node
    /// has no fence any more. The controller then removes the taint, which a node may not do.
    async fn lift_fence(&self, node: &Node) -> bool {
        let Some(fence) = Fence::of(&node.metadata.annotations) else {
            return true;
        };
        let has_listed_pod = |orders: &Orders| {
            orders
                .pods
                .iter()
                .any(|(uid, pod)| fence.pods.contains_key(&fence_key(uid, pod.lease)))
        };
        let awaits_reset = self.guard.report.borrow().watchdog == Watchdog::Starved;
        if awaits_reset
            || self
                .guard
                .orders
                .borrow()
                .as_ref()
                .is_some_and(has_listed_pod)
        {
            return false;
        }
        let metadata = json!({"resourceVersion": node.metadata.resource_version, "annotations": {FENCE: null}});
        let patch = Patch::Merge(json!({"metadata": metadata}));
        self.context
            .client
            .all::<Node>()
            .patch(&self.context.node.name, &patch)
            .await
            .is_ok()
    }
}
