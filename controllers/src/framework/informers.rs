//! The caches that controllers share: one informer a kind, with the indexes that its readers need.
//!
//! A kind that several controllers read stands here; one that a single controller reads is
//! [`Shared`] in that controller's folder.

use std::any::{Any, TypeId};
use std::panic::Location;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, ReplicationController,
    Service,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::informer::{Freshness, Informer, InformerOptions, index};
use keelson_client::storage::{claim_of, class_of_claim, class_of_volume, is_bound};
use keelson_client::{Client, Object};
use keelson_process::Shutdown;
use parking_lot::Mutex;

use crate::objects::slim::Pod;
use crate::objects::{meta, pods, storage};

/// The index of objects that nobody controls, by namespace.
pub const ORPHANS: &str = "orphans";
/// The index of the pods with fast failover, and its only key.
pub const FENCED: &str = "fenced";
/// The indexes of pods by the keys of their ResourceClaims, and of the templates for these.
pub const RESOURCE_CLAIM: &str = "resourceClaim";
pub const RESOURCE_CLAIM_TEMPLATE: &str = "resourceClaimTemplate";

/// A kind of which all controllers share one informer.
pub trait Shared: Object {
    /// What is cached, and how it can be found.
    fn options() -> InformerOptions<Self> {
        InformerOptions::default()
    }
}

/// Indexed by controller, and by namespace where nobody controls them: what an owner needs to claim
/// its own.
pub fn claimable<K: Object>() -> InformerOptions<K> {
    InformerOptions::default()
        .index(index::OWNER, index::controller_uid)
        .index(ORPHANS, orphans)
}

fn node(pod: &Pod) -> Vec<String> {
    Some(pods::node_name(pod))
        .into_iter()
        .filter(|node| !node.is_empty())
        .map(str::to_owned)
        .collect()
}

fn resource_claims(pod: &Pod) -> Vec<String> {
    let key = |name: &str| meta::join_key(meta::namespace(&pod.metadata), name);
    pod.claim_references()
        .filter_map(|(_, reference)| reference.name().map(key))
        .collect()
}

fn resource_claim_templates(pod: &Pod) -> Vec<String> {
    let names = pod
        .claim_entries()
        .iter()
        .filter_map(|entry| entry.resource_claim_template_name.as_deref());
    names
        .map(|name| meta::join_key(meta::namespace(&pod.metadata), name))
        .collect()
}

fn orphans<K: Object>(object: &K) -> Vec<String> {
    match meta::controller_of(object.metadata()) {
        Some(_) => Vec::new(),
        None => vec![meta::namespace(object.metadata()).to_owned()],
    }
}

impl Shared for Deployment {}
impl Shared for Endpoints {}
impl Shared for Namespace {}
impl Shared for Node {}
impl Shared for ResourceClaim {}
impl Shared for Service {}

impl Shared for ReplicaSet {
    fn options() -> InformerOptions<Self> {
        claimable()
    }
}

impl Shared for ReplicationController {
    fn options() -> InformerOptions<Self> {
        claimable()
    }
}

impl Shared for Pod {
    fn options() -> InformerOptions<Self> {
        claimable()
            .index(index::NODE, node)
            .index(FENCED, |pod| {
                Vec::from_iter(pods::is_fenced(pod).then(|| FENCED.to_owned()))
            })
            .index(storage::CLAIM, storage::claims_of_pod)
            .index(RESOURCE_CLAIM, resource_claims)
            .index(RESOURCE_CLAIM_TEMPLATE, resource_claim_templates)
            .transform(Pod::trim)
    }
}

impl Shared for StorageClass {}

impl Shared for PersistentVolume {
    fn options() -> InformerOptions<Self> {
        let class = |volume: &Self| match claim_of(volume) {
            Some(_) => Vec::new(),
            None => vec![class_of_volume(volume).to_owned()],
        };
        InformerOptions::default()
            .index(storage::FREE, class)
            .index(storage::DISK, |volume| {
                storage::disk_key(volume).into_iter().collect()
            })
            .index(storage::CLAIM, |volume| {
                storage::claim_key(volume).into_iter().collect()
            })
    }
}

impl Shared for PersistentVolumeClaim {
    fn options() -> InformerOptions<Self> {
        InformerOptions::default().index(storage::WAITING, |claim| match is_bound(claim) {
            true => Vec::new(),
            false => vec![class_of_claim(claim).unwrap_or_default().to_owned()],
        })
    }
}

/// A kind, and for an informer that is not shared, who asked for it.
type Identity = (TypeId, Option<&'static Location<'static>>);
type AnyInformer = Box<dyn Any + Send + Sync>;

/// The informers that were asked for. They outlive controllers and leaderships.
pub struct Informers {
    client: Client,
    shutdown: Shutdown,
    started: Mutex<Vec<(Identity, AnyInformer, Freshness)>>,
}

impl Informers {
    pub fn new(client: Client, shutdown: Shutdown) -> Self {
        Self {
            client,
            shutdown,
            started: Mutex::default(),
        }
    }

    /// The informer of a kind, started when it is asked for first.
    pub fn get<K: Object>(
        &self,
        owner: Option<&'static Location<'static>>,
        options: InformerOptions<K>,
    ) -> Informer<K> {
        let (identity, mut started) = ((TypeId::of::<K>(), owner), self.started.lock());
        if let Some((_, informer, _)) = started.iter().find(|(known, ..)| *known == identity) {
            return informer
                .downcast_ref::<Informer<K>>()
                .expect("an informer is kept under the type of its kind")
                .clone();
        }
        let informer = Informer::start(&self.client, options, &self.shutdown);
        started.push((identity, Box::new(informer.clone()), informer.freshness()));
        informer
    }

    pub fn all(&self) -> Vec<Freshness> {
        self.started
            .lock()
            .iter()
            .map(|(.., freshness)| freshness.clone())
            .collect()
    }
}
