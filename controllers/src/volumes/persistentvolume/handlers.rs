//! Which claims and volumes a change concerns.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::informer::{Event, Informer};
use keelson_client::storage::{claim_of, class_of_volume};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, ObjectKey};

use super::volumes;
use crate::objects::meta;
use crate::objects::storage::{CLAIM, Item, WAITING};

pub async fn follow_claims(
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    queue: WorkQueue<Item>,
) {
    let mut changes = claims.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { new, .. } => {
                queue.add(Item::Claim(new.key()));
                queue_volumes(&new, &volumes, &queue);
            }
            Event::Deleted(claim) => queue_volumes(&claim, &volumes, &queue),
            Event::Resync => {
                claims
                    .store()
                    .iter()
                    .for_each(|(key, _)| queue.add(Item::Claim(key.clone())));
                volumes
                    .store()
                    .iter()
                    .for_each(|(key, _)| queue.add(Item::Volume(key.clone())));
            }
        }
    }
}

/// Volumes know their claim before it knows them, and it may go or take another one in between.
fn queue_volumes(
    claim: &PersistentVolumeClaim,
    volumes: &Informer<PersistentVolume>,
    queue: &WorkQueue<Item>,
) {
    volumes
        .by_index(CLAIM, &meta::key(&claim.metadata))
        .iter()
        .for_each(|volume| queue.add(Item::Volume(volume.key())));
}

pub async fn follow_volumes(
    volumes: Informer<PersistentVolume>,
    claims: Informer<PersistentVolumeClaim>,
    queue: WorkQueue<Item>,
) {
    let mut changes = volumes.subscribe();
    while let Some(event) = changes.next().await {
        match event {
            Event::Applied { old, new: volume } => {
                // A claim that the volume has left is lost.
                old.iter().for_each(|old| queue_claim(old, &queue));
                queue.add(Item::Volume(volume.key()));
                match claim_of(&volume) {
                    Some(_) => queue_claim(&volume, &queue),
                    None if volumes::phase(&volume) == "Available" => {
                        queue_waiting(&claims, class_of_volume(&volume), &queue);
                    }
                    None => {}
                }
            }
            Event::Deleted(volume) => queue_claim(&volume, &queue),
            Event::Resync => volumes
                .store()
                .iter()
                .for_each(|(key, _)| queue.add(Item::Volume(key.clone()))),
        }
    }
}

fn queue_claim(volume: &PersistentVolume, queue: &WorkQueue<Item>) {
    if let Some(claim) = claim_of(volume) {
        let (namespace, name) = (claim.namespace.as_deref(), claim.name.as_deref());
        queue.add(Item::Claim(ObjectKey::new(
            namespace.unwrap_or_default(),
            name.unwrap_or_default(),
        )));
    }
}

fn queue_waiting(claims: &Informer<PersistentVolumeClaim>, class: &str, queue: &WorkQueue<Item>) {
    claims
        .by_index(WAITING, class)
        .iter()
        .for_each(|claim| queue.add(Item::Claim(claim.key())));
}

/// A class may be what claims wait for, also those that name none.
pub async fn follow_classes(
    classes: Informer<StorageClass>,
    claims: Informer<PersistentVolumeClaim>,
    queue: WorkQueue<Item>,
) {
    let mut changes = classes.subscribe();
    while let Some(event) = changes.next().await {
        let of = |class: &Arc<StorageClass>| class.metadata.name.clone().unwrap_or_default();
        let names: Vec<String> = match event {
            Event::Applied { new: class, .. } => vec![of(&class)],
            Event::Deleted(_) => Vec::new(),
            Event::Resync => classes.store().values().map(of).collect(),
        };
        if !names.is_empty() {
            queue_waiting(&claims, "", &queue);
        }
        names
            .iter()
            .for_each(|name| queue_waiting(&claims, name, &queue));
    }
}
