//! From a decision to a node: the best of the choices, and room made where there are none.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::RngExt;
use tokio::time::Instant;
use tracing::Span;

use super::{Message, Scheduler};
use crate::cluster::{ClusterState, PodInfo};
use crate::decide::{Rejections, best, feasible_nodes_to_find, filter_and_score};
use crate::filters::{Plugin, volumes};
use crate::hints::Changes;
use crate::preempt::{Candidate, make_room};
use crate::{metrics, outcome};

/// Returns a random index below `len`, to break a tie between nodes.
pub(super) fn random_index(len: usize) -> usize {
    rand::rng().random_range(0..len)
}

/// Why a pod fits on no node, and whether preemption could help.
pub(crate) struct Failure {
    pub plugins: BTreeSet<Plugin>,
    pub message: String,
    /// The node and victims for a preemption, or the reason why there are none.
    pub room: Result<Candidate, String>,
}

impl Failure {
    /// Summarizes the rejections, and looks for pods to preempt.
    pub(super) fn of(
        cluster: &ClusterState,
        pod: &PodInfo,
        rejections: &Rejections<'_>,
    ) -> Failure {
        let (plugins, message) = rejections.summary(cluster.node_count());
        let began = Instant::now();
        let room = make_room(cluster, pod, rejections);
        metrics::step(
            "PostFilter",
            pod,
            if room.is_ok() {
                "Success"
            } else {
                "Unschedulable"
            },
            began,
        );
        Failure {
            plugins,
            message,
            room,
        }
    }
}

impl Scheduler {
    /// Makes one scheduling attempt: places the pod on the best node, or handles it as
    /// unschedulable.
    pub(super) fn try_pod(&mut self, pod: Arc<PodInfo>, attempts: u32, changes: &mut Changes) {
        let span = outcome::span(&pod);
        let started = Instant::now();
        let start = self.next_start(&pod);
        let decision = span.in_scope(|| filter_and_score(&self.cluster, &pod, start));
        let mut spent = started.elapsed();
        match decision {
            Ok(choices) => {
                let Some(node) = best(&choices, random_index) else {
                    return;
                };
                self.place(pod, attempts, node.name().to_owned(), span, changes);
            }
            Err(rejections) => {
                let failure = Failure::of(&self.cluster, &pod, &rejections);
                keelson_process::telemetry::mark_failed(&span, &failure.message);
                self.handle_unschedulable(pod, failure);
                spent = started.elapsed();
            }
        }
        self.counts.decided(spent);
    }

    /// Returns the node number at which this pod's search starts, and advances it so that the next
    /// pod searches other nodes.
    pub(super) fn next_start(&mut self, pod: &PodInfo) -> usize {
        let next = self.start.wrapping_add(
            feasible_nodes_to_find(self.cluster.node_count(), pod.profile().enough) + 1,
        );
        std::mem::replace(&mut self.start, next)
    }

    /// Places a pod on the chosen node: allocates its devices, assumes it in the cluster state, and
    /// starts binding its volumes and the pod. If the allocation fails, the pod backs off.
    pub(super) fn place(
        &mut self,
        pod: Arc<PodInfo>,
        attempts: u32,
        node: String,
        span: Span,
        changes: &mut Changes,
    ) {
        if let Err(why) = self.allocate(&pod, attempts, &node) {
            self.outcomes.extenders_failed(pod.clone(), why);
            return self.queue.failed(pod, attempts, Instant::now());
        }
        self.counts.attempt("scheduled");
        span.record("node", node.as_str());
        if let Some(began) = self.queue.began(&pod.key) {
            pod.began.get_or_init(|| began);
        }
        self.queue.remove(&pod.key);
        let plan = volumes::plan(&self.cluster, &pod, &node);
        changes
            .nodes
            .extend(self.cluster.assume(pod.clone(), &node));
        match plan.is_empty() {
            true => self.bind_when_allocated(pod, node, attempts, span),
            false => self.reserve(pod, node, attempts, span, plan),
        }
    }

    /// Binds the pod in the background, through an extender if one binds it. A failure comes back
    /// as `Message::Unbound`.
    pub(super) fn bind(&self, pod: Arc<PodInfo>, node: String, attempts: u32, span: Span) {
        let news = self.turns.news.clone();
        let (bound, began) = (pod.clone(), Instant::now());
        let binder = self
            .extenders
            .iter()
            .find(|extender| extender.binds() && extender.is_concerned(&pod))
            .cloned();
        self.outcomes
            .bind(pod, node, binder, span, move |result| async move {
                metrics::step(
                    "Bind",
                    &bound,
                    if result.is_ok() { "Success" } else { "Error" },
                    began,
                );
                let Err(error) = result else {
                    return metrics::bound(&bound, attempts);
                };
                tracing::warn!(pod = %bound.key, %error, "cannot bind");
                // The channel is closed only when the process is shutting down.
                let _ = news.send(Message::Unbound {
                    pod: bound,
                    attempts,
                });
            });
    }

    /// Marks a pod that fits nowhere as unschedulable. If preemption can make room, nominates the
    /// node and evicts the victims.
    pub(super) fn handle_unschedulable(
        &mut self,
        pod: Arc<PodInfo>,
        Failure {
            plugins,
            message,
            room,
        }: Failure,
    ) {
        self.counts
            .failed(&pod, "unschedulable", self.queue.began(&pod.key));
        self.queue.unschedulable(&pod.key, plugins, Instant::now());
        if crate::devices::is_about_to_get_claims(&self.cluster, &pod) {
            return;
        }
        if self.cluster.node_count() == 0 {
            return self.outcomes.unschedulable(pod, message, None);
        }
        metrics::preemption(room.as_ref().ok().map(|candidate| candidate.victims.len()));
        match room {
            Ok(candidate) => {
                tracing::info!(pod = %pod.key, node = candidate.node, victims = candidate.victims.len(), "preempting");
                for outdone in self.cluster.outdone(&candidate.node, &pod) {
                    self.cluster.end_nomination(&outdone.key);
                    self.outcomes.end_nomination(outdone);
                }
                self.cluster.nominate(pod.clone(), &candidate.node);
                self.outcomes
                    .unschedulable(pod.clone(), message, Some(candidate.node.clone()));
                self.outcomes.evict(pod, candidate);
            }
            Err(why) => {
                let message = format!("{message} {}, preemption: {why}", self.deallocate_for(&pod));
                self.outcomes.unschedulable(pod, message, None);
            }
        }
    }
}
