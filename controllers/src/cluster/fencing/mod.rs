//! Replaces the fenced pods of a node whose lease has expired. [`takeover`] decides. Without such
//! pods, nothing here runs.

mod view;
mod voters;
mod writes;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::cloud::node_ips;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::state_of;
use keelson_fencing::membership::{NEEDED_FOR_QUORUM, VOTERS, Voters};
use keelson_fencing::polling;
use keelson_fencing::survey::Survey;
use keelson_fencing::takeover::{self, Step};
use keelson_objects::fencing::Fence;
use keelson_process::BoxError;
use keelson_volumes::failover::follows_late_fence;
use tokio::time::Instant;
use voters::Surveyor;
use writes::Writer;

use crate::framework::informers::FENCED;
use crate::framework::{Context, Entry, entry};
use crate::objects::storage::{bound_volume, claims_of_pod, max_data_loss};
use crate::objects::{Pod, meta, pods};

const NAME: &str = "fencing-controller";
const PERIOD: Duration = Duration::from_millis(500);
const PARALLEL_NODES: usize = 16;
/// A node counts as abandoned when it has been tainted as unreachable for this long. The supervisor
/// replaces a hung agent sooner.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |options| entry::with(options.nodes.store_peers.clone(), start),
};

async fn start(context: Arc<Context>, store_peers: Vec<String>) {
    let (pods, nodes) = (
        context.informer_without_waiting(),
        context.informer_without_waiting(),
    );
    tokio::join!(pods.synced(), nodes.synced());
    let surveyor = Surveyor::new(context.client.clone(), store_peers);
    let writer = Writer {
        client: context.client.clone(),
        events: context.events(NAME),
    };
    let (claims, volumes) = (
        context.informer_without_waiting(),
        context.informer_without_waiting(),
    );
    context.spawn_vital(
        NAME,
        Controller {
            pods,
            nodes,
            claims,
            volumes,
            surveyor,
            writer,
        }
        .run(),
    );
}

struct Controller {
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    surveyor: Surveyor,
    writer: Writer,
}

/// A node's state, each part with the time since which this controller has seen it. The times in
/// the object are from a wall clock, which may jump.
#[derive(Default)]
struct Seen {
    fence: Option<(Fence, Instant)>,
    /// The cluster IDs and epochs of the pods' leases.
    leases: Option<(BTreeSet<(u64, i64)>, Instant)>,
    unreachable: Option<Instant>,
}

/// Returns the value with the time since which it has been seen.
fn since<T: PartialEq>(before: Option<(T, Instant)>, value: T) -> (T, Instant) {
    before
        .filter(|(known, _)| *known == value)
        .unwrap_or((value, Instant::now()))
}

impl Seen {
    fn updated(self, node: &Node, pods: &[Arc<Pod>]) -> Seen {
        let leases = pods
            .iter()
            .filter_map(|pod| pods::lease_binding(pod).lease());
        Seen {
            fence: Fence::of(&node.metadata.annotations).map(|fence| since(self.fence, fence)),
            leases: Some(since(
                self.leases,
                leases.map(|id| (id.cluster, id.epoch)).collect(),
            )),
            unreachable: view::is_unreachable(node)
                .then(|| self.unreachable.unwrap_or_else(Instant::now)),
        }
    }
}

impl Controller {
    async fn run(self) {
        loop {
            let mut pods = self.pods.subscribe_to(pods::is_fenced);
            let mut nodes = self.nodes.subscribe_to(view::is_of_concern);
            while self.work().is_empty() {
                let is_open = tokio::select! {
                    batch = pods.batch() => batch.is_some(),
                    batch = nodes.batch() => batch.is_some(),
                };
                if !is_open {
                    return;
                }
            }
            drop((pods, nodes));
            tokio::select! {
                biased;
                () = self.reconcile_until_idle() => {}
                () = polling::poll(&self.surveyor) => {}
            }
        }
    }

    /// Returns the names of the nodes of concern, each with its fenced pods.
    fn work(&self) -> BTreeMap<String, Vec<Arc<Pod>>> {
        let mut work = BTreeMap::new();
        for node in self
            .nodes
            .store()
            .values()
            .filter(|node| view::is_of_concern(node))
        {
            work.insert(meta::name(&node.metadata).to_owned(), Vec::new());
        }
        for pod in self.pods.by_index(FENCED, FENCED) {
            work.entry(pods::node_name(&pod).to_owned())
                .or_default()
                .push(pod);
        }
        work.retain(|node, _| self.nodes.get("", node).is_some());
        work
    }

    async fn reconcile_until_idle(&self) {
        let mut seen = HashMap::<String, Seen>::new();
        loop {
            let work = self.work();
            if work.is_empty() {
                return;
            }
            let (statements, asked_at) = self
                .surveyor
                .statements_about(work.keys().cloned().collect());
            let survey = Survey::of(&statements);
            let mut reconciliations = Vec::new();
            for (name, pods) in work {
                let Some(node) = self.nodes.get("", &name) else {
                    continue;
                };
                let (seen, survey) = (
                    seen.remove(&name).unwrap_or_default().updated(&node, &pods),
                    survey.as_ref().zip(asked_at),
                );
                reconciliations.push(async move {
                    if let Err(error) = self.reconcile(&node, &pods, &seen, survey).await {
                        tracing::warn!(node = name, %error, "cannot take a step of fencing, trying again");
                    }
                    (name, seen)
                });
            }
            seen = futures::stream::iter(reconciliations)
                .buffer_unordered(PARALLEL_NODES)
                .collect()
                .await;
            tokio::time::sleep(PERIOD).await;
        }
    }

    fn is_irreplaceable(&self, pod: &Pod) -> bool {
        let keys = claims_of_pod(pod);
        let mut claims = keys
            .iter()
            .filter_map(|key| key.split_once('/'))
            .filter_map(|(namespace, name)| self.claims.get(namespace, name));
        claims.any(|claim| {
            let volume = bound_volume(&self.volumes, &claim)
                .map(|volume| state_of(&volume))
                .unwrap_or_default();
            let is_served_elsewhere = volume.is_shared() && volume.node != pods::node_name(pod);
            volume.pair.is_some()
                && !is_served_elsewhere
                && !follows_late_fence(&volume, max_data_loss(&claim).ok().flatten())
        })
    }

    async fn reconcile(
        &self,
        node: &Node,
        pods: &[Arc<Pod>],
        seen: &Seen,
        survey: Option<(&Survey<'_>, Instant)>,
    ) -> Result<(), BoxError> {
        let fence = seen.fence.as_ref().map(|(fence, _)| fence);
        if fence.is_some() != view::is_tainted(node) {
            return Ok(self.writer.set_fence(node, fence).await?);
        }
        let voters = survey.map(|(survey, _)| Voters::new(survey.membership));
        let voters = voters.or_else(|| self.surveyor.has_no_store().then(Voters::default));
        if let Some(voters) =
            voters.filter(|it| Voters::of(&node.metadata.annotations).as_ref() != Some(it))
        {
            return Ok(self
                .writer
                .annotate(node, VOTERS, Some(serde_json::to_string(&voters)?))
                .await?);
        }
        let Some((survey, asked_at)) = survey else {
            return Ok(());
        };
        let is_needed = !pods.is_empty() && !self.surveyor.has_quorum_without(&node_ips(node));
        if fence.is_none()
            && is_needed != meta::annotation(&node.metadata, NEEDED_FOR_QUORUM).is_some()
        {
            return Ok(self
                .writer
                .annotate(
                    node,
                    NEEDED_FOR_QUORUM,
                    is_needed.then(|| "true".to_owned()),
                )
                .await?);
        }
        let subject = takeover::Node {
            name: meta::name(&node.metadata),
            fence: seen
                .fence
                .as_ref()
                .map(|(fence, since)| (view::stage(fence), since.elapsed())),
            is_abandoned: seen
                .unreachable
                .is_some_and(|since| since.elapsed() >= ABANDONED_AFTER),
            has_watchdog: view::has_watchdog(node),
            is_survey_later: seen
                .leases
                .as_ref()
                .is_some_and(|(_, since)| *since <= asked_at),
        };
        let views: Vec<_> = pods
            .iter()
            .map(|pod| takeover::Pod {
                is_irreplaceable: subject.is_abandoned && self.is_irreplaceable(pod),
                ..view::pod(pod, node, fence)
            })
            .collect();
        let mut replacements = Vec::new();
        for step in takeover::plan(survey, &subject, &views) {
            match step {
                Step::Revoke { epoch } => self.surveyor.revoke(subject.name, epoch).await?,
                Step::Fence { stage, pods: added } => {
                    let fence =
                        view::advanced(fence, stage, added.into_iter().map(|index| &*pods[index]));
                    self.writer.set_fence(node, Some(&fence)).await?;
                }
                Step::Replace(index) => replacements.push(self.writer.replace(&pods[index])),
            }
        }
        // All deletions are tried before an error counts: a webhook may deny the deletion of one
        // tenant's pod, which must not keep another tenant's.
        Ok(futures::future::join_all(replacements)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?)
    }
}
