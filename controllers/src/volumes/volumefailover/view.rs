//! Reads a volume's [`Situation`] from the caches, and the parts that must not be stale from the
//! API server.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{health, state_of};
use keelson_client::storage::claim_of;
use keelson_client::{Client, Error, ListOptions, ObjectKey};
use keelson_fencing::binding::Binding;
use keelson_fencing::membership::NEEDED_FOR_QUORUM;
use keelson_volumes::Volume;
use keelson_volumes::failover::Situation;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::objects::storage::{CLAIM, belongs_to, claim_key, claims_of_pod, max_data_loss};
use crate::objects::{Pod, meta, pods};

pub struct Caches {
    pub volumes: Informer<PersistentVolume>,
    pub claims: Informer<PersistentVolumeClaim>,
    pub pods: Informer<Pod>,
    pub nodes: Informer<Node>,
    /// Since when each group has had no pod that could write, by the name of its leader.
    pub unused_since: Mutex<HashMap<String, Instant>>,
}

pub struct View {
    pub object: Arc<PersistentVolume>,
    pub volume: Volume,
    /// The objects of the situation's group.
    pub members: Vec<Arc<PersistentVolume>>,
    /// The pods that use a member on the primary, or a shared member on any node.
    pub users: Vec<Arc<Pod>>,
    pub situation: Situation,
}

/// Returns true if the pod may write to the primary's copy of a volume that it uses. A pod that is
/// being deleted counts, since only its node can say that it has stopped.
fn may_write(pod: &Pod, volume: &Volume) -> bool {
    let node = pods::node_name(pod);
    (node == volume.node || (volume.is_shared() && !node.is_empty())) && !pods::is_finished(pod)
}

impl Caches {
    pub fn claim(&self, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
        let named = claim_of(volume)?;
        self.claims
            .get(named.namespace.as_deref()?, named.name.as_deref()?)
            .filter(|claim| belongs_to(volume, claim))
    }

    pub fn view(&self, key: &ObjectKey) -> Option<View> {
        let store = self.volumes.store();
        let Some(object) = store.get_key(key).cloned() else {
            self.unused_since.lock().remove(&*key.name);
            return None;
        };
        let volume = state_of(&object);
        let members = Vec::from_iter(
            volume
                .members()
                .iter()
                .filter_map(|it| store.get("", it).cloned()),
        );
        let claims = members.iter().filter_map(|member| claim_key(member));
        let mut users = Vec::from_iter(claims.flat_map(|claim| self.pods.by_index(CLAIM, &claim)));
        users.retain(|pod| may_write(pod, &volume));
        let started = || users.iter().filter(|pod| self.may_have_run(pod));
        let is_on_primary = |pod: &Pod| pods::node_name(pod) == volume.node;
        let remote = users.iter().filter(|pod| !is_on_primary(pod));
        let primary = self.nodes.get("", &volume.node);
        let limits = members
            .iter()
            .map(|member| max_data_loss(&*self.claim(member)?).ok()?);
        let standby = volume.standby().and_then(|node| self.nodes.get("", node));
        let situation = Situation {
            group: members.iter().map(|member| state_of(member)).collect(),
            primary: health(primary.as_deref()),
            standby: health(standby.as_deref()),
            is_in_use: users.iter().any(|pod| is_on_primary(pod)),
            clients: remote
                .map(|pod| health(self.nodes.get("", pods::node_name(pod)).as_deref()))
                .collect(),
            has_unfenced_pod: started()
                .any(|pod| is_on_primary(pod) && pods::lease_binding(pod).lease().is_none()),
            unused_for: self.unused_for(
                &volume.name,
                volume.is_leader() && started().next().is_none(),
            ),
            is_needed_for_quorum: primary
                .is_some_and(|node| meta::annotation(&node.metadata, NEEDED_FOR_QUORUM).is_some()),
            is_fresh: false,
            max_loss: limits.min().flatten(),
            is_standby_cordoned: standby.and_then(|node| node.spec.as_ref()?.unschedulable)
                == Some(true),
            now: Timestamp::now().as_microsecond().unsigned_abs(),
        };
        Some(View {
            object,
            volume,
            members,
            users,
            situation,
        })
    }

    /// Returns true if the pod may have started. An agent that fences pods binds a pod to its lease
    /// before starting it.
    fn may_have_run(&self, pod: &Pod) -> bool {
        let is_capable =
            |node: Arc<Node>| meta::annotation(&node.metadata, keelson_fencing::CAPABLE).is_some();
        let waits = pods::is_fenced(pod)
            && pods::lease_binding(pod) == Binding::Undecided
            && pods::phase(pod) == "Pending";
        !waits
            || !self
                .nodes
                .get("", pods::node_name(pod))
                .is_some_and(is_capable)
    }

    /// Records that a pod uses its volumes. This happens at each change of the pod, which may be
    /// gone again before its volumes are reconciled.
    pub fn note_use(&self, pod: &Pod) {
        let mut unused = self.unused_since.lock();
        if !unused.is_empty() && self.may_have_run(pod) {
            for volume in claims_of_pod(pod)
                .iter()
                .flat_map(|claim| self.volumes.by_index(CLAIM, claim))
            {
                state_of(&volume)
                    .members()
                    .iter()
                    .for_each(|name| _ = unused.remove(name));
            }
        }
    }

    /// Returns for how long a leader's group has been seen without a pod that could write.
    fn unused_for(&self, name: &str, is_unused: bool) -> Duration {
        let mut unused = self.unused_since.lock();
        if !is_unused {
            unused.remove(name);
            return Duration::ZERO;
        }
        unused
            .entry(name.to_owned())
            .or_insert_with(Instant::now)
            .elapsed()
    }
}

impl View {
    pub async fn refresh(&mut self, client: &Client) -> Result<(), Error> {
        let (node, claims) = (
            &self.volume.node,
            Vec::from_iter(self.members.iter().filter_map(|it| claim_key(it))),
        );
        let selector = match claim_of(&self.object).and_then(|claim| claim.namespace.as_deref()) {
            Some(namespace) if self.volume.is_shared() => format!("metadata.namespace={namespace}"),
            _ => format!("spec.nodeName={node}"),
        };
        let mut users = client
            .all::<Pod>()
            .list(&ListOptions::fields(selector))
            .await?
            .items;
        users.retain(|pod| {
            may_write(pod, &self.volume) && claims_of_pod(pod).iter().any(|it| claims.contains(it))
        });
        let mut nodes = BTreeSet::from_iter(users.iter().map(pods::node_name));
        self.situation.is_in_use = nodes.remove(node.as_str());
        self.situation.clients.clear();
        for name in nodes {
            self.situation
                .clients
                .push(health(client.all::<Node>().find(name).await?.as_ref()));
        }
        self.situation.primary = health(client.all::<Node>().find(node).await?.as_ref());
        self.situation.is_fresh = true;
        Ok(())
    }
}
