//! One round for one DaemonSet: claim its pods and revisions, carry out the plan, report.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, reference, trace};
use keelson_process::{Backoff, traced};
use parking_lot::Mutex;
use tracing::Instrument;

use super::view::{Plan, View};
use super::{node, plan, status};
use crate::framework::{Context, Error, Reconciler, expectations, patching};
use crate::objects::{Pod, meta, pods};
use crate::workloads::claims;
use crate::workloads::podcontrol::PodControl;
use crate::workloads::revisions::{self, History, Settled};

/// A pod that fails again and again is made anew ever more slowly.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15 * 60));

pub struct DaemonSets {
    client: Client,
    sets: Informer<DaemonSet>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    events: EventRecorder,
    history: History,
    pub control: PodControl,
    /// When a failed pod of a set was last replaced on a node, and how many have been.
    replaced: Mutex<HashMap<(String, String), (Instant, u32)>>,
}

impl DaemonSets {
    pub fn new(context: &Context) -> Self {
        let events = context.events("daemonset-controller");
        Self {
            client: context.client.clone(),
            sets: context.informer(),
            pods: context.informer(),
            nodes: context.informer(),
            history: History::new(context, revisions::OF_POD),
            control: PodControl::new(&context.client, events.clone()),
            events,
            replaced: Mutex::default(),
        }
    }

    /// How long a failed pod of the set has to stay on this node. If not at all, the next one will
    /// have to for longer.
    fn holds(&self, set: &DaemonSet, node: &str) -> Option<Duration> {
        let now = Instant::now();
        let mut replaced = self.replaced.lock();
        replaced.retain(|_, (last, _)| now.duration_since(*last) < 2 * BACKOFF.limit);
        let key = (meta::uid(&set.metadata).to_owned(), node.to_owned());
        let (last, count) = replaced.entry(key).or_insert((now, 0));
        let rest = BACKOFF
            .after(*count)
            .saturating_sub(now.duration_since(*last));
        if *count > 0 && !rest.is_zero() {
            return Some(rest);
        }
        (*last, *count) = (now, *count + 1);
        None
    }

    /// The pods that ended and can go now, told in events; and when the next one can.
    fn ended(
        &self,
        set: &DaemonSet,
        about: &ObjectReference,
        ended: Vec<(Arc<Pod>, String)>,
    ) -> (Vec<Arc<Pod>>, Option<Duration>) {
        let (mut gone, mut wait) = (Vec::new(), None::<Duration>);
        for (pod, node) in ended {
            let key = meta::key(&pod.metadata);
            if pods::phase(&pod) == "Succeeded" {
                let message = format!(
                    "Found succeeded daemon pod {key} on node {node}, will try to delete it"
                );
                self.events.normal(about, "SucceededDaemonPod", message);
            } else if let Some(rest) = self.holds(set, &node) {
                wait = Some(wait.map_or(rest, |wait| wait.min(rest)));
                continue;
            } else {
                let message =
                    format!("Found failed daemon pod {key} on node {node}, will try to kill it");
                self.events.warning(about, "FailedDaemonPod", message);
            }
            gone.push(pod);
        }
        (gone, wait)
    }

    async fn carry_out(
        &self,
        key: &str,
        set: &DaemonSet,
        spec: &DaemonSetSpec,
        hash: &str,
        plan: Plan,
    ) -> Result<Option<Duration>, keelson_client::Error> {
        let about = reference(set);
        let (ended, wait) = self.ended(set, &about, plan.ended);
        let new: Vec<_> = plan
            .create
            .iter()
            .map(|name| node::pod(set, &spec.template, hash, name))
            .collect();
        let gone = [plan.delete, ended].concat();
        let deleted = self.control.delete(key, &about, gone).await;
        let created = self.control.create(key, &about, new).await;
        deleted.failure.or(created.failure).map_or(Ok(wait), Err)
    }

    /// The revision of the present template.
    async fn settle(
        &self,
        set: &DaemonSet,
        spec: &DaemonSetSpec,
        history: &[Arc<ControllerRevision>],
    ) -> Result<Arc<ControllerRevision>, Error> {
        let status = set.status.clone().unwrap_or_default();
        match self
            .history
            .settle(set, &spec.template, history, status.collision_count)
            .await?
        {
            Settled::Revision(revision) => Ok(revision),
            Settled::Collision => {
                let collision_count = Some(status.collision_count.unwrap_or(0) + 1);
                let status = DaemonSetStatus {
                    collision_count,
                    ..status
                };
                patching::write_status(&self.client, set, set.status.as_ref(), &status).await?;
                Err(Error::Again(
                    "the name of the new revision is taken".to_owned(),
                ))
            }
        }
    }
}

/// The hash by which pods name their revision.
fn hash(revision: &ControllerRevision) -> &str {
    meta::label(&revision.metadata, revisions::OF_POD).unwrap_or_default()
}

impl Reconciler for DaemonSets {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(set) = self
            .sets
            .get_key(key)
            .filter(|set| set.metadata.deletion_timestamp.is_none())
        else {
            return Ok(None);
        };
        let spec = &set.spec;
        if meta::selects_everything(&spec.selector) {
            let message =
                "This daemon set is selecting all pods. A non-empty selector is required.";
            self.events
                .warning(&reference(set.as_ref()), "SelectingAll", message);
            return Ok(None);
        }
        let name = key.to_string();
        let ready_to_plan = self.control.expectations.satisfied(&name);
        let pods = claims::claim(
            &self.client,
            &self.pods,
            set.as_ref(),
            &spec.selector,
            |_| true,
        )
        .await?;
        let history = self.history.of(set.as_ref(), &spec.selector).await?;
        let update = self.settle(&set, spec, &history).await?;
        let nodes: Vec<_> = self.nodes.store().values().cloned().collect();
        let (status, plan) = {
            let view = View::new(spec, &pods, &nodes, hash(&update), Timestamp::now());
            (
                status::status(&set, &view, ready_to_plan),
                plan::plan(&view),
            )
        };
        let mut outcome = Ok(None);
        if ready_to_plan {
            let span = match plan == Plan::default() {
                true => tracing::Span::none(),
                false => trace::continued(
                    &set.metadata,
                    || traced!("daemonset sync", daemonset = %key),
                ),
            };
            outcome = self
                .carry_out(&name, &set, spec, hash(&update), plan)
                .instrument(span)
                .await;
        }
        patching::write_status(&self.client, &*set, set.status.as_ref(), &status).await?;
        let wait = outcome?;
        let is_live = |revision: &ControllerRevision| {
            let used = |pod: &Arc<Pod>| {
                meta::label(&pod.metadata, revisions::OF_POD) == Some(hash(revision))
            };
            revision.metadata.name == update.metadata.name || pods.iter().any(used)
        };
        self.history
            .delete(revisions::surplus(
                &history,
                is_live,
                spec.revision_history_limit,
            ))
            .await?;
        let min_ready = spec.min_ready_seconds.unwrap_or(0);
        let until_available = pods
            .iter()
            .filter_map(|pod| pods::until_available(pod, min_ready, Timestamp::now()));
        let next = until_available
            .filter(|rest| !rest.is_zero())
            .chain(wait)
            .min();
        Ok(expectations::requeue_after(ready_to_plan, next))
    }
}
