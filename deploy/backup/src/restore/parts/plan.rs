//! The objects that a restore writes, without I/O.

use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::Patch;
pub use keelson_client::local_volumes::node_of;
use keelson_client::local_volumes::{affinity_on, can_share, image_mode, is_shared, path_on};
use keelson_client::storage::claim_behind;
use keelson_terminal::{Error, Result};
use keelson_volumes::storage::backups::{LAST_BACKUP, LINEAGE, READ_BACK, RESTORING};
use keelson_volumes::storage::directories::{CREATE, NODE};
use keelson_volumes::storage::kept::UNDELETED_FROM;
use keelson_volumes::storage::sized::{OPERATION_FAILURE, ROLL_BACK_TO, SOURCE_NODE};
use keelson_volumes::storage::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONED_BY, PROVISIONER, SELECTED_NODE, directories,
};
use keelson_volumes::{image, moves, outdated, sharing, standby};
use serde_json::json;

use crate::volumes::Record;

pub fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}

/// Returns what a new object can take over from an earlier one.
pub fn inherited(
    ObjectMeta {
        name,
        namespace,
        labels,
        annotations,
        ..
    }: ObjectMeta,
) -> ObjectMeta {
    ObjectMeta {
        name,
        namespace,
        labels,
        annotations,
        ..ObjectMeta::default()
    }
}

/// Returns the patch that gives the fields of an object that was created again back to their
/// `earlier` managers. Otherwise Helm's next upgrade would conflict with `keelson`.
pub fn managers_back(earlier: &ObjectMeta) -> Patch {
    let entries = earlier
        .managed_fields
        .iter()
        .flatten()
        .filter(|entry| entry.subresource.is_none());
    // An empty list leaves the managers as they are.
    Patch::Merge(json!({"metadata": {"managedFields": Vec::from_iter(entries)}}))
}

/// Returns a volume like `earlier` that Keelson manages. One that was hand-made gives up its path,
/// so that a restore never shares the directory of the original.
pub fn provisioned(earlier: &PersistentVolume) -> PersistentVolume {
    let mut volume = earlier.clone();
    if Record::hand_made_path(earlier).is_some() {
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.insert(
            PROVISIONED_BY.to_owned(),
            directories::PROVISIONER.to_owned(),
        );
        let spec = volume.spec.get_or_insert_default();
        (spec.local, spec.host_path, spec.mount_options) = (Some(Default::default()), None, None);
        // Recycling is for hostPath and NFS volumes only.
        if spec.persistent_volume_reclaim_policy.as_deref() == Some("Recycle") {
            spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
        }
    }
    volume
}

/// Returns a volume like `earlier` whose directory is on `node`, and is never created empty.
pub fn placed(
    earlier: &PersistentVolume,
    node: &Node,
    claim: ObjectReference,
) -> Result<PersistentVolume> {
    let earlier = &provisioned(earlier);
    let (mut metadata, mut spec) = (
        inherited(earlier.metadata.clone()),
        earlier.spec.clone().unwrap_or_default(),
    );
    let node_name = name(&node.metadata);
    let path = path_on(node, name(&metadata), image_mode(earlier))
        .ok_or_else(|| Error::new(format!("the node {node_name} keeps no volumes")))?;
    let of_one_copy = [
        &moves::ANNOTATIONS[..],
        &image::ANNOTATIONS,
        &standby::ANNOTATIONS,
        &outdated::ANNOTATIONS,
    ]
    .concat();
    let stays = |key: &str| !of_one_copy.contains(&key);
    // On a node without NFS, the volume serves only that node's pods.
    let stays_shared = is_shared(earlier) && can_share(node);
    let annotations = metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| ![sharing::CLIENTS, sharing::SERVER].contains(&key.as_str()));
    annotations.extend(stays_shared.then(|| (sharing::CLIENTS.to_owned(), "[]".to_owned())));
    metadata
        .labels
        .get_or_insert_default()
        .remove(standby::NODE);
    metadata
        .annotations
        .get_or_insert_default()
        .retain(|key, _| stays(key));
    metadata
        .labels
        .get_or_insert_default()
        .insert(NODE.to_owned(), node_name.to_owned());
    metadata
        .annotations
        .get_or_insert_default()
        .insert(CREATE.to_owned(), "false".to_owned());
    spec.local.get_or_insert_default().path = path;
    spec.node_affinity = Some(affinity_on(node, stays_shared));
    spec.claim_ref = Some(claim);
    Ok(PersistentVolume {
        metadata,
        spec: Some(spec),
        status: None,
    })
}

pub fn is_same_directory(one: &PersistentVolume, other: &PersistentVolume) -> bool {
    let local =
        |volume: &PersistentVolume| volume.spec.as_ref().and_then(|spec| spec.local.clone());
    node_of(one) == node_of(other) && local(one) == local(other)
}

/// Returns a reference that stands for the claim, and that no claim can match. By the claim's name
/// alone, the volume of a restore that was given up would go to whoever has that name later.
pub fn reservation(claim: &PersistentVolumeClaim) -> ObjectReference {
    let name = Some(format!("restoring:{}", name(&claim.metadata)));
    ObjectReference {
        namespace: claim.metadata.namespace.clone(),
        name,
        ..ObjectReference::default()
    }
}

/// Makes `volume` one that fits a claim which does not exist yet, and that waits for the data of
/// `backup`.
pub fn fit(volume: &mut PersistentVolume, claim: &PersistentVolumeClaim, backup: &str) {
    let annotations = volume.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| {
        ![LAST_BACKUP, LINEAGE, READ_BACK, BOUND_BY_CONTROLLER].contains(&key.as_str())
    });
    annotations.insert(RESTORING.to_owned(), backup.to_owned());
    let (spec, asked) = (
        volume.spec.get_or_insert_default(),
        claim.spec.clone().unwrap_or_default(),
    );
    spec.capacity = asked.resources.and_then(|resources| resources.requests);
    spec.access_modes = asked.access_modes;
}

/// Returns a claim like `earlier` that has no volume yet.
///
/// Its data source stays, because the field is immutable and its manifest must still apply. It has
/// no effect once a volume is named.
pub fn unbound(earlier: &PersistentVolumeClaim, new_name: &str) -> PersistentVolumeClaim {
    let mut metadata = inherited(earlier.metadata.clone());
    let is_copy = metadata.name.replace(new_name.to_owned()).as_deref() != Some(new_name);
    // An operator or Helm would take a copy for its own if the copy kept the labels and
    // annotations.
    metadata.labels.take_if(|_| is_copy);
    let of_binding = [
        BIND_COMPLETED,
        BOUND_BY_CONTROLLER,
        SELECTED_NODE,
        UNDELETED_FROM,
        SOURCE_NODE,
        ROLL_BACK_TO,
        OPERATION_FAILURE,
    ];
    let stays = |key: &str| {
        if is_copy {
            key == PROVISIONER
        } else {
            !of_binding.contains(&key)
        }
    };
    metadata
        .annotations
        .get_or_insert_default()
        .retain(|key, _| stays(key));
    PersistentVolumeClaim {
        metadata,
        spec: earlier.spec.clone(),
        status: None,
    }
}

pub fn uses(pod: &Pod, claim: &str) -> bool {
    let mut volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| claim_behind(name(&pod.metadata), volume).as_deref() == Some(claim))
}

/// Returns true if the pod waits on another node than the one that has its volume now.
pub fn is_stranded(pod: &Pod, node: &str) -> bool {
    let has_ended = matches!(
        pod.status
            .as_ref()
            .and_then(|status| status.phase.as_deref()),
        Some("Succeeded" | "Failed")
    );
    !has_ended
        && pod
            .spec
            .as_ref()
            .and_then(|spec| spec.node_name.as_deref())
            .is_some_and(|own| own != node)
}

/// Returns the pod to create in the place of a stranded one, if no controller does that.
pub fn successor(pod: Pod) -> Option<Pod> {
    let has_controller = pod
        .metadata
        .owner_references
        .iter()
        .flatten()
        .any(|owner| owner.controller == Some(true));
    let mut spec = pod
        .spec
        .filter(|_| !has_controller && pod.metadata.deletion_timestamp.is_none())?;
    (spec.node_name, spec.ephemeral_containers) = (None, None);
    Some(Pod {
        metadata: inherited(pod.metadata),
        spec: Some(spec),
        status: None,
    })
}
