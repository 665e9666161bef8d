//! Reads a volume's [`Situation`] from the caches, and the parts that must not be stale from the API server.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::node_of;
use keelson_client::storage::claim_of;
use keelson_client::{Client, Error, ListOptions, ObjectKey};
use keelson_objects::fencing::Fence;
use keelson_objects::storage::damage::VOLUMES_LOST;
use keelson_standby::controller::{Health, Situation};
use keelson_standby::{MAX_DATA_LOSS, REQUEST, Volume, max_data_loss};

use crate::objects::storage::{CLAIM, belongs_to, claim_key, claims_of_pod};
use crate::objects::{Pod, meta, nodes, pods};
use crate::volumes::evictions::is_bound;
use crate::volumes::switch::state;

pub struct Caches {
    pub volumes: Informer<PersistentVolume>,
    pub claims: Informer<PersistentVolumeClaim>,
    pub pods: Informer<Pod>,
    pub nodes: Informer<Node>,
}

pub struct View {
    pub object: Arc<PersistentVolume>,
    pub volume: Volume,
    /// The objects of the situation's group.
    pub members: Vec<Arc<PersistentVolume>>,
    pub situation: Situation,
}

pub fn limit_of(claim: &PersistentVolumeClaim) -> Result<Option<Duration>, String> {
    max_data_loss(meta::annotation(&claim.metadata, REQUEST), meta::annotation(&claim.metadata, MAX_DATA_LOSS))
}

pub fn health(node: Option<&Node>, volume: &Volume) -> Health {
    let Some(node) = node else { return Health::Down };
    let lost = nodes::condition(node, VOLUMES_LOST).and_then(|it| it.message.as_deref()).unwrap_or_default();
    if Fence::of(&node.metadata.annotations).is_some_and(|fence| fence.stopped) {
        Health::Fenced
    } else if !nodes::is_ready(node) || volume.members().iter().any(|member| lost.contains(member)) {
        Health::Down
    } else {
        Health::Healthy
    }
}

/// A pod that is being deleted counts, since only its node can say that it has stopped.
fn may_write_on(pod: &Pod, node: &str) -> bool {
    pods::node_name(pod) == node && !pods::is_finished(pod)
}

impl Caches {
    pub fn claim(&self, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
        let named = claim_of(volume)?;
        self.claims.get(named.namespace.as_deref()?, named.name.as_deref()?).filter(|claim| belongs_to(volume, claim))
    }

    pub fn view(&self, key: &ObjectKey) -> Option<View> {
        let store = self.volumes.store();
        let object = store.get_key(key)?.clone();
        let volume = state(&object);
        let members = Vec::from_iter(volume.members().iter().filter_map(|it| store.get("", it).cloned()));
        let claims = members.iter().filter_map(|member| claim_key(member));
        let users = Vec::from_iter(claims.flat_map(|claim| self.pods.by_index(CLAIM, &claim)));
        let limits = members.iter().map(|member| limit_of(&*self.claim(member)?).ok()?);
        let standby = volume.standby().and_then(|node| self.nodes.get("", node));
        let situation = Situation {
            group: members.iter().map(|member| state(member)).collect(),
            primary: health(self.nodes.get("", &volume.node).as_deref(), &volume),
            is_in_use: users.iter().any(|pod| may_write_on(pod, &volume.node)),
            is_fresh: false,
            max_loss: limits.min().flatten(),
            is_tied: users.iter().any(|pod| !pods::is_finished(pod) && self.is_tied(pod, &volume)),
            is_standby_cordoned: standby.and_then(|node| node.spec.as_ref()?.unschedulable) == Some(true),
            now: Timestamp::now().as_microsecond().unsigned_abs(),
        };
        Some(View { object, volume, members, situation })
    }

    /// Returns true if the pod has a lasting volume on this one's node that is not in its group.
    fn is_tied(&self, pod: &Pod, volume: &Volume) -> bool {
        let sources = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let claims = sources.filter_map(|source| source.persistent_volume_claim.as_ref());
        let keys = claims.map(|claim| meta::join_key(meta::namespace(&pod.metadata), &claim.claim_name));
        keys.flat_map(|key| self.volumes.by_index(CLAIM, &key)).any(|other| {
            let is_member = volume.members().iter().any(|member| member == meta::name(&other.metadata));
            is_bound(&other) && node_of(&other) == Some(&volume.node) && !is_member
        })
    }
}

impl View {
    pub async fn refresh(&mut self, client: &Client) -> Result<(), Error> {
        let (node, claims) = (&self.volume.node, Vec::from_iter(self.members.iter().filter_map(|it| claim_key(it))));
        let bound = client.all::<Pod>().list(&ListOptions::fields(format!("spec.nodeName={node}"))).await?.items;
        let mut used = bound.iter().filter(|pod| may_write_on(pod, node)).flat_map(claims_of_pod);
        self.situation.is_in_use = used.any(|claim| claims.contains(&claim));
        self.situation.primary = health(client.all::<Node>().find(node).await?.as_ref(), &self.volume);
        self.situation.is_fresh = true;
        Ok(())
    }
}
