//! Rolls an image back to a snapshot, or commits the conversion of a directory, while the volume's
//! pods are stopped. [`keelson_volumes::image::Operation`] describes the protocol.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::node_of;
use keelson_client::snapshots::VolumeSnapshot;
use keelson_client::storage::{claim_of, volume_name};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached as _, ListOptions};
use keelson_volumes::image::OPERATION;
use keelson_volumes::storage::sized::ROLL_BACK_TO;

use super::evictions;
use super::origins::{Origin, OriginError};
use super::writes::{Write, Writer};
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::{Item, belongs_to, is_local};
use crate::objects::{Pod, meta, pods};

/// While an operation waits, its evictions are repeated and its cancellation is noticed at this
/// interval.
const POLL: Duration = Duration::from_secs(2);

const NAME: &str = "local-volume-operation-controller";
pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let (claims, volumes) = (
        context.informer::<PersistentVolumeClaim>(),
        context.informer::<PersistentVolume>(),
    );
    let operator = Operator {
        writer: Writer::new(&context, NAME),
        pods: context.informer(),
        nodes: context.informer(),
    };
    tokio::join!(operator.pods.synced(), operator.nodes.synced());
    // With one worker, no rollback ends between the reads of a claim and of its volume.
    context.start_workers(NAME, 1, &queue, Arc::new(operator));
    context.spawn_vital(NAME, async move {
        let asks = |claim: &PersistentVolumeClaim| {
            meta::annotation(&claim.metadata, ROLL_BACK_TO).is_some()
        };
        let is_busy = |volume: &PersistentVolume| {
            is_local(volume) && meta::annotation(&volume.metadata, OPERATION).is_some()
        };
        tokio::join!(
            follow::present(&claims, asks, |claim| queue.add(Item::Claim(claim.key()))),
            follow::present(&volumes, is_busy, |volume| queue
                .add(Item::Volume(volume.key()))),
        );
    });
}

/// Carries out the operations. It reads claims and volumes from the API server, because in a cache
/// a claim may still ask for a rollback that has ended.
struct Operator {
    writer: Writer,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
}

impl Operator {
    async fn begin_rollback(&self, namespace: &str, name: &str) -> Result<Option<Duration>, Error> {
        let client = &self.writer.client;
        let Some(claim) = client
            .namespaced::<PersistentVolumeClaim>(namespace)
            .find(name)
            .await?
        else {
            return Ok(None);
        };
        let Some(snapshot) = meta::annotation(&claim.metadata, ROLL_BACK_TO) else {
            return Ok(None);
        };
        let volume = match volume_name(&claim) {
            Some(name) => client
                .all::<PersistentVolume>()
                .find(name)
                .await?
                .filter(|it| belongs_to(it, &claim)),
            None => None,
        };
        let snapshots = client.namespaced::<VolumeSnapshot>(namespace);
        let (origin, all) = match Origin::read_snapshot(client, namespace, snapshot).await {
            Ok(origin) => (
                Ok(origin),
                snapshots.list(&ListOptions::default()).await?.items,
            ),
            // The snapshots are not listed, because their kind may not be served.
            Err(OriginError::Unusable(why)) => (Err(why), Vec::new()),
            Err(OriginError::Api(error)) => return Err(error.into()),
        };
        self.writer
            .apply_in_order(plan::begin_rollback(&claim, volume.as_ref(), origin, &all))
            .await?;
        Ok(Some(POLL))
    }

    async fn advance(&self, name: &str) -> Result<Option<Duration>, Error> {
        let client = &self.writer.client;
        let Some(volume) = client.all::<PersistentVolume>().find(name).await? else {
            return Ok(None);
        };
        let claim = match claim_of(&volume)
            .and_then(|it| it.namespace.as_deref().zip(it.name.as_deref()))
        {
            Some((namespace, name)) => {
                client
                    .namespaced::<PersistentVolumeClaim>(namespace)
                    .find(name)
                    .await?
            }
            None => None,
        };
        let claim = claim.filter(|claim| belongs_to(&volume, claim));
        let node = node_of(&volume).and_then(|node| self.nodes.get("", node));
        if let Some(writes) = plan::end(&volume, claim.as_ref(), node.as_deref()) {
            self.writer.apply_in_order(writes).await?;
            return Ok(None);
        }
        let Some(claim) = claim else {
            return Ok(Some(POLL));
        };
        for pod in evictions::users(&self.pods, &volume) {
            if !pods::node_name(&pod).is_empty()
                && let Err(message) = evictions::evict(client, &pod).await
            {
                self.writer
                    .apply(Write::warn(&claim, plan::WAITS, message))
                    .await?;
            }
        }
        Ok(Some(POLL))
    }
}

impl Reconciler for Operator {
    type Key = Item;

    async fn reconcile(&self, item: &Item) -> Result<Option<Duration>, Error> {
        match item {
            Item::Claim(key) => self.begin_rollback(&key.namespace, &key.name).await,
            Item::Volume(key) => self.advance(&key.name).await,
        }
    }
}
