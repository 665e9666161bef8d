//! Where a local volume is, what state it is in, and how its node is reached.

use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, VolumeNodeAffinity,
};
use keelson_objects::fencing::Fence;
use keelson_volumes::failover::Health;
use keelson_volumes::storage::directories::{FOLDER, NODE};
use keelson_volumes::storage::sized::{Mode, Shape};
use keelson_volumes::storage::{PROVISIONED_BY, sized};
use keelson_volumes::{Volume, sharing};
use serde_json::{Value, json};

use crate::nodes::ready_condition;
use crate::object::annotation;
use crate::{Client, Error, Patch};

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Returns the node on whose disk the volume is.
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    volume
        .metadata
        .labels
        .as_ref()?
        .get(NODE)
        .map(String::as_str)
}

pub fn state_of(volume: &PersistentVolume) -> Volume {
    let metadata = &volume.metadata;
    Volume::new(
        metadata.name.as_deref(),
        metadata.uid.as_deref(),
        node_of(volume),
        &metadata.annotations,
    )
}

/// Returns how a volume's primary or standby is. It takes `None` for a Node that is gone.
pub fn health(node: Option<&Node>) -> Health {
    let Some(node) = node else {
        return Health::NotReady;
    };
    match ready_condition(node).map(|it| it.status.as_str()) {
        _ if Fence::of(&node.metadata.annotations).is_some_and(|fence| fence.stopped) => {
            Health::Fenced
        }
        Some("True") => Health::Healthy,
        Some("Unknown") => Health::Silent,
        _ => Health::NotReady,
    }
}

/// Returns the volume's mode if it is an image, as those of the class `sized` are.
pub fn image_mode(volume: &PersistentVolume) -> Option<Mode> {
    let (spec, provisioner) = (
        volume.spec.as_ref()?,
        annotation(&volume.metadata, PROVISIONED_BY)?,
    );
    sized::image_mode(
        Some(provisioner),
        spec.local.as_ref()?.fs_type.as_deref(),
        spec.volume_mode.as_deref(),
    )
}

/// Returns the volume's mode and capacity if it is an image.
pub fn shape(volume: &PersistentVolume) -> Option<Shape> {
    Some(Shape {
        mode: image_mode(volume)?,
        capacity: capacity_bytes(volume),
    })
}

pub fn capacity_bytes(volume: &PersistentVolume) -> u64 {
    crate::storage::capacity(volume)
        .value()
        .max(0)
        .unsigned_abs()
}

/// Returns the path that a volume of this name has on the node, or `None` if the node keeps no
/// volumes. `image` is its [`image_mode`].
pub fn path_on(node: &Node, volume: &str, image: Option<Mode>) -> Option<String> {
    let relative = if image.is_some() {
        &sized::relative_path(volume)
    } else {
        volume
    };
    Some(format!(
        "{}/{relative}",
        annotation(&node.metadata, FOLDER)?
    ))
}

/// Returns true if pods on all nodes can use the volume. It parses nothing, unlike [`state_of`].
pub fn is_shared(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, sharing::CLIENTS).is_some()
}

/// Returns true if the claim asks for pods on several nodes.
pub fn wants_sharing(claim: &PersistentVolumeClaim) -> bool {
    sharing::is_requested(
        claim
            .spec
            .iter()
            .flat_map(|spec| spec.access_modes.iter().flatten())
            .map(String::as_str),
    )
}

/// Returns true if the node can serve and mount shared volumes.
pub fn can_share(node: &Node) -> bool {
    node.metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(sharing::CAPABLE))
        .is_some_and(|value| value == "true")
}

/// Returns an affinity that only this node matches.
pub fn affinity(node: &Node) -> VolumeNodeAffinity {
    affinity_on(node, false)
}

/// Returns the affinity of a volume on this node. That of a shared one has a second term, for all
/// nodes that can mount it.
pub fn affinity_on(node: &Node, is_shared: bool) -> VolumeNodeAffinity {
    let label = node
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(HOSTNAME));
    let hostnames = Vec::from_iter(label.or(node.metadata.name.as_ref()));
    let term = |key, values| json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]});
    let mut terms = vec![term(HOSTNAME, json!(hostnames))];
    terms.extend(is_shared.then(|| term(sharing::CAPABLE, json!(["true"]))));
    crate::codecs::from_value(json!({"required": {"nodeSelectorTerms": terms}}))
        .expect("it is an affinity")
}

/// Returns the address by which other nodes reach the node.
pub fn address(node: &Node) -> Option<IpAddr> {
    crate::cloud::node_ips(node).first().copied()
}

pub fn agent_address(node: &Node) -> Option<SocketAddr> {
    let port = node
        .status
        .as_ref()?
        .daemon_endpoints
        .as_ref()?
        .kubelet_endpoint
        .as_ref()?
        .port;
    Some(SocketAddr::new(address(node)?, u16::try_from(port).ok()?))
}

/// Returns a merge patch of an object at this resourceVersion that sets the annotations. An object
/// becomes JSON text, and null removes.
pub fn annotation_patch(resource_version: Option<&str>, mut annotations: Value) -> Value {
    for value in annotations
        .as_object_mut()
        .into_iter()
        .flat_map(|all| all.values_mut())
    {
        if value.is_object() {
            *value = value.to_string().into();
        }
    }
    json!({"metadata": {"resourceVersion": resource_version, "annotations": annotations}})
}

/// Sets annotations as [`annotation_patch`] takes them. Fails with a conflict if the volume has
/// changed.
#[keelson_process::boxed]
pub async fn annotate(
    client: &Client,
    volume: &PersistentVolume,
    annotations: Value,
) -> Result<PersistentVolume, Error> {
    let patch = Patch::Merge(annotation_patch(
        volume.metadata.resource_version.as_deref(),
        annotations,
    ));
    client
        .all()
        .patch(volume.metadata.name.as_deref().unwrap_or_default(), &patch)
        .await
}
