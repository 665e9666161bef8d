//! Chooses the nodes that keep standby copies. [`keelson_volumes::standby`] describes the whole
//! protocol.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::local_volumes::{annotation_patch, image_mode, state_of};
use keelson_client::storage::claim_of;
use keelson_client::{Client, Patch, annotation};
use keelson_process::BoxError;
use keelson_volumes::outdated::REMEMBERED;
use keelson_volumes::standby::{
    Freshness, GIVEN_UP, GivenUp, NODE, PAIR, Pair, REPORT, REQUEST, UNPLACED,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::pairs::{Need, need};
use super::plan::Group;
use super::successors::Successors;
use super::takeovers;
use crate::cluster::{ClusterState, Pod};
use crate::profile::Profiles;
use crate::service::Caches;

/// While a volume has or wants a standby, new pods and changes of nodes are noticed within this
/// time.
const POLL: Duration = Duration::from_secs(15);
/// Each pass copies the scheduler's state, so passes are at least this far apart.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

fn asks(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, REQUEST).is_some()
}

fn waits_with_claim(pod: &Pod) -> bool {
    pod.spec.node_name.is_none()
        && pod
            .spec
            .volumes
            .iter()
            .any(|it| it.persistent_volume_claim.is_some())
}

fn is_decided(volume: &PersistentVolume) -> bool {
    volume
        .metadata
        .annotations
        .as_ref()
        .is_some_and(|all| all.contains_key(PAIR) || all.contains_key(UNPLACED))
}

/// Keeps the volumes' pairs as their claims ask, until the future is dropped.
pub(crate) async fn run(client: &Client, caches: &Caches, profiles: &Profiles) {
    let mut claims = caches.claims.subscribe_to(asks);
    let mut volumes = caches
        .volumes
        .subscribe_to(|volume| image_mode(volume).is_some());
    let is_involved = |volume: &&Arc<PersistentVolume>| {
        let claim = || {
            claim_of(volume).and_then(|it| {
                caches
                    .claims
                    .get(it.namespace.as_deref()?, it.name.as_deref()?)
            })
        };
        image_mode(volume).is_some()
            && (is_decided(volume) || claim().is_some_and(|claim| asks(&claim)))
    };
    let mut waiting_pods = caches.pods.subscribe_to(waits_with_claim);
    let mut successors = Successors::default();
    loop {
        let names = Vec::from_iter(
            caches
                .volumes
                .store()
                .values()
                .filter(is_involved)
                .filter_map(|it| it.metadata.name.clone()),
        );
        let mut snapshot = None;
        for name in &names {
            let (cluster, waiting) =
                snapshot.get_or_insert_with(|| caches.snapshot(client, profiles));
            let Some(mut group) = cluster
                .storage
                .volume(name)
                .map(|it| Group::around(it, cluster, waiting))
            else {
                continue;
            };
            let read = successors
                .replace(client, profiles, &cluster.devices, &mut group)
                .await;
            let outcome =
                match read.map(|()| need(&group, cluster, jiff::Timestamp::now().as_second())) {
                    Ok(Need::Nothing) => continue,
                    Ok(Need::Unpair) if !is_decided(&group.volumes[0]) => continue,
                    Ok(Need::Unpair) => write(client, &group.volumes[0], None, None).await,
                    Ok(Need::Impossible(why)) => {
                        write(client, &group.volumes[0], None, Some(&why)).await
                    }
                    Ok(Need::Pair(members)) => pair(client, cluster, &group, members).await,
                    Err(error) => Err(error),
                };
            snapshot = None;
            if let Err(error) = outcome.and(
                caches
                    .volumes
                    .freshness()
                    .catch_up()
                    .await
                    .map_err(Into::into),
            ) {
                tracing::info!(volume = name, %error, "cannot choose the standby of a volume, trying again");
            }
        }
        drop(snapshot);
        takeovers::check_all(client, caches, profiles, &mut successors).await;
        sleep(MIN_INTERVAL).await;
        tokio::select! {
            Some(_) = claims.batch() => {}
            Some(_) = volumes.batch() => {}
            Some(_) = waiting_pods.batch() => {}
            () = sleep(POLL), if !names.is_empty() => {}
            else => std::future::pending().await,
        }
    }
}

async fn pair(
    client: &Client,
    cluster: &mut ClusterState,
    group: &Group,
    members: Vec<String>,
) -> Result<(), BoxError> {
    let present = state_of(&group.volumes[0]).pair;
    let present = present.filter(|pair| {
        cluster
            .node(&pair.node)
            .is_some_and(|node| node.node.is_some())
    });
    let node = match (group.choose_standby(cluster), present) {
        (Ok(node), _) => node,
        (Err(why), None) => return write(client, &group.volumes[0], None, Some(&why)).await,
        // A pair that has lost a member gets no updates, and the rest needs no further room.
        (Err(_), Some(pair))
            if pair.members != members && members.iter().all(|it| pair.members.contains(it)) =>
        {
            pair.node
        }
        (Err(_), Some(_)) => return Ok(()),
    };
    let pair = Pair {
        id: uuid::Uuid::new_v4().to_string(),
        node,
        members,
    };
    for volume in group
        .volumes
        .iter()
        .filter(|volume| pair.members.contains(&state_of(volume).name))
    {
        write(client, volume, Some(&pair), None).await?;
    }
    Ok(())
}

/// Returns the order that releases the copy of a pair which is no longer wanted, unless that may
/// have writes that the volume lacks.
fn give_up(volume: &PersistentVolume) -> Option<GivenUp> {
    let state = state_of(volume);
    let Pair { id, node, .. } = state.pair.clone().filter(|_| !state.depends_on_standby())?;
    Some(GivenUp {
        pair: id,
        node,
        claim: claim_of(volume)?.uid.clone(),
    })
}

/// Writes the volume's pair, or removes the pair and records why the volume has none. Without a
/// reason, a person has given it up.
async fn write(
    client: &Client,
    volume: &PersistentVolume,
    pair: Option<&Pair>,
    why: Option<&str>,
) -> Result<(), BoxError> {
    let metadata = &volume.metadata;
    if why.is_some() && why == annotation(metadata, UNPLACED) {
        return Ok(());
    }
    let mut annotations = json!({PAIR: pair, UNPLACED: why, REPORT: null});
    if let Some(given_up) = give_up(volume).filter(|_| pair.is_none() && why.is_none()) {
        annotations[GIVEN_UP] = json!(given_up);
    }
    // A person who gives up the newer standby has chosen the older data.
    if pair.is_none() && state_of(volume).freshness() == Freshness::Ahead {
        annotations[REMEMBERED] = Value::Null;
    }
    let mut patch = annotation_patch(metadata.resource_version.as_deref(), annotations);
    patch["metadata"]["labels"] = json!({NODE: pair.map(|pair| &pair.node)});
    client
        .all::<PersistentVolume>()
        .patch(
            metadata.name.as_deref().unwrap_or_default(),
            &Patch::Merge(patch),
        )
        .await?;
    Ok(())
}
