//! The caches of the snapshot controller. The kinds of snapshots are watched only while the cluster
//! serves them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::informer::{Event, Informer, InformerOptions, OwnWrites};
use keelson_client::local_volumes::image_mode;
use keelson_client::snapshots::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent};
use keelson_client::storage::claim_of;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Object, Resource};
use keelson_routing::sources::{Watch, Watcher};
use keelson_volumes::storage::sized::PROVISIONER;
use keelson_volumes::storage::snapshots::{EVERY, GROUP};

use super::view::View;
use crate::framework::{Context, Error};
use crate::objects::definitions::Definition;
use crate::objects::storage::{CLAIM, is_local};
use crate::objects::{Pod, meta, pods};

/// The key for the changes that concern every namespace.
pub const CLUSTER: &str = "";
/// The index of custom resources by their [`Queued::keys`].
const KEY: &str = "key";
/// The longest wait for the caches to show this controller's writes. A cache whose kind is no
/// longer served never shows them.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

trait Queued: Object {
    /// Returns the keys to reconcile when the object changes.
    fn keys(&self) -> Vec<String> {
        vec![meta::namespace(self.metadata()).to_owned()]
    }
}

impl Queued for PersistentVolumeClaim {}
impl Queued for VolumeSnapshot {}
impl Queued for VolumeSnapshotClass {}

impl Queued for VolumeSnapshotContent {
    fn keys(&self) -> Vec<String> {
        Vec::from_iter(
            self.spec
                .volume_snapshot_ref
                .namespace
                .clone()
                .filter(|_| self.spec.driver == PROVISIONER),
        )
    }
}

impl Queued for PersistentVolume {
    fn keys(&self) -> Vec<String> {
        Vec::from_iter(
            claim_of(self)
                .filter(|_| is_local(self))
                .and_then(|claim| claim.namespace.clone()),
        )
    }
}

fn keys_of<K: Queued>(event: &Event<K>) -> Vec<String> {
    match event {
        Event::Applied { new: object, .. } | Event::Deleted(object) => object.keys(),
        Event::Resync => vec![CLUSTER.to_owned()],
    }
}

fn keys_of_volume(event: &Event<PersistentVolume>) -> Vec<String> {
    let is_new_image = matches!(event, Event::Applied { old, new } if image_mode(new) != old.as_deref().and_then(image_mode));
    keys_of(event)
        .into_iter()
        .chain(is_new_image.then(|| CLUSTER.to_owned()))
        .collect()
}

fn keys_of_node(event: &Event<Node>) -> Vec<String> {
    Vec::from_iter(matches!(event, Event::Deleted(_) | Event::Resync).then(|| CLUSTER.to_owned()))
}

async fn follow<K: Cached>(
    informer: Informer<K>,
    keys: fn(&Event<K>) -> Vec<String>,
    queue: WorkQueue<String>,
) {
    let mut changes = informer.subscribe();
    while let Some(event) = changes.next().await {
        keys(&event).into_iter().for_each(|key| queue.add(key));
    }
}

fn by_name<K: Object>(objects: impl IntoIterator<Item = Arc<K>>) -> BTreeMap<String, Arc<K>> {
    objects
        .into_iter()
        .map(|object| (meta::name(object.metadata()).to_owned(), object))
        .collect()
}

fn has_schedule(claim: &PersistentVolumeClaim) -> bool {
    meta::annotation(&claim.metadata, EVERY).is_some()
}

pub struct Caches {
    watcher: Watcher,
    queue: WorkQueue<String>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    definitions: Watch<Definition>,
    /// The UIDs of the CustomResourceDefinitions for which the following watches were started, by
    /// resource.
    served: BTreeMap<String, String>,
    snapshots: Option<Watch<VolumeSnapshot>>,
    contents: Option<Watch<VolumeSnapshotContent>>,
    classes: Option<Watch<VolumeSnapshotClass>>,
    /// Tracks this controller's writes to the three kinds of snapshots. The framework tracks writes
    /// only for caches that are never replaced.
    pub own_writes: OwnWrites,
}

impl Caches {
    pub async fn start(context: &Context, name: &'static str, queue: &WorkQueue<String>) -> Caches {
        let woken = queue.clone();
        let wake = Arc::new(move || woken.add(CLUSTER.to_owned()));
        let watcher = Watcher {
            client: context.client.clone(),
            shutdown: context.shutdown.clone(),
            wake,
        };
        let caches = Caches {
            definitions: watcher.watch(&Definition::resource(), InformerOptions::default()),
            watcher,
            queue: queue.clone(),
            claims: context.informer(),
            volumes: context.informer(),
            nodes: context.informer(),
            pods: context.informer(),
            served: BTreeMap::new(),
            snapshots: None,
            contents: None,
            classes: None,
            own_writes: OwnWrites::default(),
        };
        tokio::join!(
            caches.claims.synced(),
            caches.volumes.synced(),
            caches.nodes.synced(),
            caches.pods.synced()
        );
        context.spawn_vital(name, follow(caches.claims.clone(), keys_of, queue.clone()));
        context.spawn_vital(
            name,
            follow(caches.volumes.clone(), keys_of_volume, queue.clone()),
        );
        context.spawn_vital(
            name,
            follow(caches.nodes.clone(), keys_of_node, queue.clone()),
        );
        caches
    }

    /// Starts and stops watches as their kinds come and go. Returns true if all have synced.
    pub fn follow_definitions(&mut self) -> bool {
        if !self.definitions.has_synced() {
            return false;
        }
        let uid_by_resource = |definition: &Arc<Definition>| {
            let (resource, version) = definition.served_in(GROUP)?;
            (version == "v1").then(|| (resource, definition.uid().to_owned()))
        };
        let served: BTreeMap<_, _> = self
            .definitions
            .store()
            .values()
            .filter_map(uid_by_resource)
            .collect();
        if served != self.served {
            (self.served, self.own_writes) = (served, OwnWrites::default());
            (self.snapshots, self.contents, self.classes) =
                (self.watch(), self.watch(), self.watch());
        }
        self.snapshots.iter().all(|watch| watch.has_synced())
            && self.contents.iter().all(|watch| watch.has_synced())
            && self.classes.iter().all(|watch| watch.has_synced())
    }

    fn watch<K: Queued>(&self) -> Option<Watch<K>> {
        self.served.get(K::URL_PATH_SEGMENT)?;
        let (queue, options) = (
            self.queue.clone(),
            InformerOptions::default().index(KEY, K::keys),
        );
        let watch = self
            .watcher
            .watch_if(&Resource::of::<K>(), options, move |event| {
                keys_of(event).into_iter().for_each(|key| queue.add(key));
                false
            });
        self.own_writes.follow(watch.freshness());
        Some(watch)
    }

    pub async fn wait_for_own_writes(&self) -> Result<(), Error> {
        let visible = tokio::time::timeout(WRITE_TIMEOUT, self.own_writes.visible()).await;
        Ok(
            visible
                .map_err(|_| Error::Again("the caches of snapshots are behind".to_owned()))??,
        )
    }

    pub fn has_definition(&self, name: &str) -> bool {
        self.definitions.get("", name).is_some()
    }

    pub fn has_image(&self) -> bool {
        self.volumes
            .store()
            .values()
            .any(|volume| image_mode(volume).is_some())
    }

    /// Returns the VolumeSnapshotClasses by name, or `None` if the kind is not served.
    pub fn classes(&self) -> Option<BTreeMap<String, Arc<VolumeSnapshotClass>>> {
        Some(by_name(self.classes.as_ref()?.by_index(KEY, CLUSTER)))
    }

    /// Returns the namespaces that have a [view](Self::view).
    pub fn namespaces(&self) -> BTreeSet<String> {
        let claims = self.claims.store();
        let mut all: BTreeSet<_> = claims
            .values()
            .filter(|it| has_schedule(it))
            .flat_map(|it| it.keys())
            .collect();
        self.snapshots
            .iter()
            .for_each(|watch| all.extend(watch.store().values().flat_map(|it| it.keys())));
        self.contents
            .iter()
            .for_each(|watch| all.extend(watch.store().values().flat_map(|it| it.keys())));
        all.remove(CLUSTER);
        all
    }

    /// Returns `None` if the namespace has no snapshot, content or schedule.
    pub fn view(&self, namespace: &str) -> Option<View> {
        let snapshots = by_name(
            self.snapshots
                .iter()
                .flat_map(|watch| watch.by_index(KEY, namespace)),
        );
        let contents = by_name(
            self.contents
                .iter()
                .flat_map(|watch| watch.by_index(KEY, namespace)),
        );
        let (claims, volumes, nodes) = (
            self.claims.store(),
            self.volumes.store(),
            self.nodes.store(),
        );
        let scheduled: Vec<_> = claims
            .namespace(namespace)
            .filter(|claim| has_schedule(claim))
            .collect();
        if snapshots.is_empty() && contents.is_empty() && scheduled.is_empty() {
            return None;
        }
        let mut claims_by_pod = BTreeMap::<String, BTreeSet<String>>::new();
        for claim in scheduled {
            let users = self.pods.by_index(CLAIM, &meta::key(&claim.metadata));
            for pod in users
                .iter()
                .filter(|pod| !pods::is_finished(pod) && !pods::node_name(pod).is_empty())
            {
                claims_by_pod
                    .entry(meta::key(&pod.metadata))
                    .or_default()
                    .insert(meta::name(&claim.metadata).to_owned());
            }
        }
        let is_claimed_here = |volume: &&Arc<PersistentVolume>| {
            claim_of(volume).is_some_and(|claim| claim.namespace.as_deref() == Some(namespace))
        };
        Some(View {
            snapshots,
            contents,
            classes: self.classes().unwrap_or_default(),
            claims: by_name(claims.namespace(namespace).cloned()),
            volumes: by_name(volumes.values().filter(is_claimed_here).cloned()),
            nodes: by_name(nodes.values().cloned()),
            claims_by_pod,
            now: Timestamp::now(),
        })
    }
}
