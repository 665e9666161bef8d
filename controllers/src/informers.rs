//! The caches that controllers share: one informer a kind, with the indexes that its readers need.
//!
//! A kind that several controllers look at stands here; one that a single controller looks at is [`Shared`] in that
//! controller's folder.

use std::any::{Any, TypeId};
use std::collections::HashMap;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Endpoints, Namespace, Node, Pod, ReplicationController, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::informer::{Informer, InformerOptions, index};
use keelson_client::{Client, Object};
use keelson_process::Shutdown;
use parking_lot::Mutex;

use crate::{meta, slices, storage, trim};

/// The index of objects that nobody controls, by namespace.
pub const ORPHANS: &str = "orphans";
/// The index of EndpointSlices by the Service that they belong to, as a key.
pub const SERVICE: &str = "service";

/// A kind of which all controllers share one informer.
pub trait Shared: Object {
    /// What is cached, and how it can be found.
    fn options() -> InformerOptions<Self> {
        InformerOptions::default()
    }
}

/// Indexed by controller, and by namespace where nobody controls them: what an owner needs to claim its own.
pub fn claimable<K: Object>() -> InformerOptions<K> {
    InformerOptions::default().index(index::OWNER, index::controller_uid).index(ORPHANS, orphans)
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
            .index(index::NODE, index::node_name)
            .index(storage::CLAIM, storage::claims_of_pod)
            .transform(trim::pod)
    }
}

impl Shared for EndpointSlice {
    fn options() -> InformerOptions<Self> {
        InformerOptions::default().index(SERVICE, |slice| slices::service_key(slice).into_iter().collect())
    }
}

/// The informers that were asked for, by kind.
#[derive(Default)]
pub struct Informers {
    started: Mutex<HashMap<TypeId, Box<dyn Any + Send + Sync>>>,
}

impl Informers {
    /// The informer of a kind, started when it is asked for first.
    pub fn get<K: Shared>(&self, client: &Client, shutdown: &Shutdown) -> Informer<K> {
        let mut started = self.started.lock();
        let informer = started
            .entry(TypeId::of::<K>())
            .or_insert_with(|| Box::new(Informer::<K>::start(client, K::options(), shutdown)));
        informer.downcast_ref::<Informer<K>>().expect("an informer is kept under the type of its kind").clone()
    }
}
