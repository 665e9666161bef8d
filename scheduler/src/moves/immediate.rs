//! Chooses the node for a claim whose built-in class has the volumeBindingMode `Immediate`, and
//! which so has no pod to go by.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_client::events::EventRecorder;
use keelson_client::local_volumes::{annotation_patch, can_share, wants_sharing};
use keelson_client::nodes::is_ready;
use keelson_client::storage::{class_of_claim, volume_name, waits_for_consumer};
use keelson_client::{Cached as _, Client, Patch, annotation, reference};
use keelson_volumes::storage::sized::SOURCE_NODE;
use keelson_volumes::storage::{PROVISIONER, SELECTED_NODE, directories, sized};
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::filters::{self, volumes};
use crate::profile::Profiles;
use crate::service::Caches;

/// A claim that fits no node is tried again after this time.
const POLL: Duration = Duration::from_secs(10);
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const NO_NODE: &str =
    "no node that takes pods has the room, the topology and the data source for this volume";

fn needs_node(claim: &PersistentVolumeClaim) -> bool {
    let has_source = claim
        .spec
        .as_ref()
        .is_some_and(|spec| spec.data_source_ref.is_some());
    matches!(
        annotation(&claim.metadata, PROVISIONER),
        Some(directories::PROVISIONER | sized::PROVISIONER)
    ) && annotation(&claim.metadata, SELECTED_NODE)
        .or(volume_name(claim))
        .is_none()
        && has_source == annotation(&claim.metadata, SOURCE_NODE).is_some()
}

/// Gives each such claim its node, until the future is dropped.
pub(crate) async fn run(
    client: &Client,
    caches: &Caches,
    profiles: &Profiles,
    events: &EventRecorder,
) {
    let mut changes = caches.claims.subscribe_to(needs_node);
    loop {
        let claims = Vec::from_iter(
            caches
                .claims
                .store()
                .values()
                .filter(|claim| needs_node(claim))
                .cloned(),
        );
        let mut snapshot = None;
        for claim in &claims {
            if class_of_claim(claim)
                .and_then(|it| caches.classes.get("", it))
                .is_none_or(|it| waits_for_consumer(&it))
            {
                continue;
            }
            let (cluster, key) = (
                snapshot.get_or_insert_with(|| caches.snapshot(client, profiles).0),
                claim.key(),
            );
            let Some(node) = choose(claim, cluster) else {
                events.warning(&reference(&**claim), "ProvisioningFailed", NO_NODE);
                continue;
            };
            cluster.storage.place(&key, &node);
            let patch = Patch::Merge(annotation_patch(
                claim.metadata.resource_version.as_deref(),
                json!({SELECTED_NODE: node}),
            ));
            if let Err(error) = client
                .namespaced::<PersistentVolumeClaim>(&key.namespace)
                .patch(&key.name, &patch)
                .await
            {
                tracing::info!(claim = %key, %error, "cannot give a claim its node, trying again");
            }
        }
        drop(snapshot);
        sleep(MIN_INTERVAL).await;
        tokio::select! {
            Some(_) = changes.batch() => {}
            () = sleep(POLL), if !claims.is_empty() => {}
            else => std::future::pending().await,
        }
    }
}

/// Chooses a node for the claim. All claims of a namespace prefer the same node, since one pod may
/// come to need several of them. A claim for many nodes prefers a node with NFS.
fn choose(claim: &PersistentVolumeClaim, cluster: &ClusterState) -> Option<String> {
    let (any_pod, bytes) = (
        PodInfo::new(Arc::default()),
        cluster.storage.requested_image_bytes(claim),
    );
    let prepared = filters::prepare(cluster, &any_pod);
    let fits = |node: &&NodeInfo| {
        node.node.as_deref().is_some_and(is_ready)
            && annotation(&claim.metadata, SOURCE_NODE).is_none_or(|source| source == node.name())
            && volumes::can_provision(claim, cluster, node)
            && bytes.is_none_or(|bytes| volumes::check_room(cluster, node, bytes).is_ok())
            && filters::evaluate(cluster, &prepared, &any_pod, node).is_ok()
    };
    let rank = |node: &&NodeInfo| {
        let shares = wants_sharing(claim) && node.node.as_deref().is_some_and(can_share);
        (
            shares,
            BuildHasherDefault::<DefaultHasher>::new()
                .hash_one((&claim.metadata.namespace, node.name())),
        )
    };
    cluster
        .nodes()
        .filter(fits)
        .max_by_key(rank)
        .map(|node| node.name().to_owned())
}
