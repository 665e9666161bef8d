//! Decides which PersistentVolume a claim gets, and what becomes of that volume later.

use k8s_openapi::api::core::v1::{
    LocalVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::local_volumes::{affinity_on, can_share, path_on, wants_sharing};
use keelson_client::reference;
use keelson_client::storage::request;
use keelson_formats::quantity::Quantity;
use keelson_volumes::image::SOURCE;
use keelson_volumes::sharing;
use keelson_volumes::storage::directories::{CONFIRMS, CREATE, FINALIZER, NODE, PROVISIONER};
use keelson_volumes::storage::sized::{FILE_SYSTEM, Mode, Room, Shape};
use keelson_volumes::storage::{PROVISIONED_BY, SELECTED_NODE, sized};

use crate::objects::meta;
use crate::objects::storage::quantity;
use crate::volumes::origins::Origin;

/// An event names at most this many nodes.
const MAX_LISTED_NODES: usize = 3;

/// Why there is no volume for a claim.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Rejection {
    #[error("the scheduler has not chosen a node yet")]
    Unscheduled,
    /// The chosen node keeps no volumes, but another node may.
    #[error("node {0:?} keeps no volumes: it is not there, or its agent has not said where")]
    Node(String),
    #[error("node {0:?} cannot keep this volume: {1}")]
    Unsuited(String, String),
    #[error("{0}")]
    Never(&'static str),
}

/// Returns the name of a claim's volume, which is also the name of its directory.
pub fn name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", meta::uid(&claim.metadata))
}

/// Returns the shape of the image that the claim asks for.
pub fn requested_shape(claim: &PersistentVolumeClaim) -> Shape {
    let mode = Mode::parse(
        claim
            .spec
            .as_ref()
            .and_then(|spec| spec.volume_mode.as_deref()),
    );
    Shape {
        mode,
        capacity: mode.capacity_for(request(claim).value().max(0).unsigned_abs()),
    }
}

/// Returns the capacity in the claim's status.
pub fn granted(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    claim
        .status
        .as_ref()?
        .capacity
        .as_ref()?
        .get("storage")?
        .0
        .parse()
        .ok()
}

fn why_unusable(node: &Node) -> Option<String> {
    match Room::of(&node.metadata.annotations) {
        Some(Room::Bytes(_)) => None,
        Some(Room::Unusable(why)) => Some(why),
        None => Some("its agent has not reported its room, and may need an upgrade".to_owned()),
    }
}

/// Returns what the nodes lack, if there are some and none of them can keep images.
pub fn why_no_node_is_usable<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<String> {
    let reasons = nodes.map(|node| {
        Some(format!(
            "{}: {}",
            meta::name(&node.metadata),
            why_unusable(node)?
        ))
    });
    let mut reasons: Vec<String> = reasons.collect::<Option<_>>()?;
    reasons.truncate(MAX_LISTED_NODES);
    (!reasons.is_empty()).then(|| format!("no node can keep sized volumes: {}", reasons.join("; ")))
}

/// Returns the volume for a claim, on the node that the scheduler chose for it. `node` finds a node
/// by its name, and `origin` is the verified data source.
pub fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    origin: Option<&Origin>,
    node: impl FnOnce(&str) -> Option<std::sync::Arc<Node>>,
) -> Result<PersistentVolume, Rejection> {
    let request = claim.spec.clone().unwrap_or_default();
    let image = (class.provisioner == sized::PROVISIONER).then(|| requested_shape(claim));
    let mode = image.map(|image| image.mode);
    if image.is_none() && request.volume_mode.as_deref() == Some("Block") {
        return Err(Rejection::Never(
            "a directory is no block device: volumeMode has to be Filesystem",
        ));
    }
    if origin.is_none() && (request.data_source.is_some() || request.data_source_ref.is_some()) {
        return Err(Rejection::Never(
            "directories are made empty: there can be no dataSource",
        ));
    }
    // A claim with a selector wants an existing volume's data, and its user would mistake an empty
    // volume for that.
    let selector = request.selector.unwrap_or_default();
    if selector.match_labels.iter().flatten().count()
        + selector.match_expressions.iter().flatten().count()
        > 0
    {
        return Err(Rejection::Never(
            "a claim with a selector is for a volume that exists, and none matches it",
        ));
    }
    let chosen = meta::annotation(&claim.metadata, SELECTED_NODE).ok_or(Rejection::Unscheduled)?;
    let node = node(chosen).ok_or_else(|| Rejection::Node(chosen.to_owned()))?;
    let path =
        path_on(&node, &name(claim), mode).ok_or_else(|| Rejection::Node(chosen.to_owned()))?;
    let elsewhere = origin
        .filter(|origin| origin.node != chosen)
        .map(|it| format!("its data source is on {}", it.node));
    if let Some(why) = image.and_then(|_| why_unusable(&node)).or(elsewhere) {
        return Err(Rejection::Unsuited(chosen.to_owned(), why));
    }
    let source = origin.map(|origin| {
        (
            SOURCE.to_owned(),
            serde_json::json!(origin.source).to_string(),
        )
    });
    let capacity = image.map(|image| [("storage".to_owned(), quantity(image.capacity))].into());
    let policy = class
        .reclaim_policy
        .clone()
        .unwrap_or_else(|| "Delete".to_owned());
    let name = name(claim);
    // Only a node that confirms directories gets CREATE. An agent of an earlier release would leave
    // it at `true`, and after an upgrade the agent would then replace lost data by an empty
    // directory.
    let create =
        meta::annotation(&node.metadata, CONFIRMS).map(|_| (CREATE.to_owned(), "true".to_owned()));
    let is_shared = wants_sharing(claim) && mode != Some(Mode::Block) && can_share(&node);
    let clients = is_shared.then(|| (sharing::CLIENTS.to_owned(), "[]".to_owned()));
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            labels: Some([(NODE.to_owned(), chosen.to_owned())].into()),
            annotations: Some(
                [(PROVISIONED_BY.to_owned(), PROVISIONER.to_owned())]
                    .into_iter()
                    .chain(create)
                    .chain(source)
                    .chain(clients)
                    .collect(),
            ),
            finalizers: (policy == "Delete").then(|| vec![FINALIZER.to_owned()]),
            name: Some(name.clone()),
            ..Default::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: request.access_modes,
            capacity: capacity.or(request.resources.and_then(|resources| resources.requests)),
            claim_ref: Some(reference(claim)),
            local: Some(LocalVolumeSource {
                fs_type: (mode == Some(Mode::Filesystem)).then(|| FILE_SYSTEM.to_owned()),
                path,
            }),
            mount_options: class.mount_options.clone(),
            node_affinity: Some(affinity_on(&node, is_shared)),
            persistent_volume_reclaim_policy: Some(policy),
            storage_class_name: class.metadata.name.clone(),
            volume_attributes_class_name: request.volume_attributes_class_name,
            volume_mode: request.volume_mode,
            ..Default::default()
        }),
        status: None,
    })
}

/// The next step in the upkeep of a volume of this provisioner.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Set these finalizers, which decide whether the directory is removed before the volume is.
    Finalizers(Vec<String>),
    /// Reclaim the volume: its claim is gone, and its policy is Delete.
    Reclaim,
    Nothing,
}

pub fn upkeep(volume: &PersistentVolume) -> Step {
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let (is_deleted_with_claim, is_leaving) = (
        policy == Some("Delete"),
        volume.metadata.deletion_timestamp.is_some(),
    );
    let mut finalizers = volume.metadata.finalizers.clone().unwrap_or_default();
    let held = finalizers
        .iter()
        .position(|finalizer| finalizer == FINALIZER);
    match held {
        Some(requirement) if !is_deleted_with_claim => {
            finalizers.remove(requirement);
            return Step::Finalizers(finalizers);
        }
        None if is_deleted_with_claim && !is_leaving => {
            finalizers.push(FINALIZER.to_owned());
            return Step::Finalizers(finalizers);
        }
        _ => {}
    }
    let phase = volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    match phase {
        Some("Released") if is_deleted_with_claim && !is_leaving => Step::Reclaim,
        _ => Step::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_volumes::storage::directories::FOLDER;
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixtures::object;

    fn provisioned(spec: Value, chosen: Option<&str>) -> Result<PersistentVolume, Rejection> {
        let claim = json!({"metadata": {"name": "data", "namespace": "default", "uid": "7",
            "annotations": chosen.map(|node| json!({SELECTED_NODE: node}))}, "spec": spec});
        let claim = object(claim);
        let class = object(json!({"metadata": {"name": "standard"}, "provisioner": PROVISIONER}));
        let node = json!({"metadata": {"annotations": {FOLDER: "/data"}, "labels": {"kubernetes.io/hostname": "host-a"}}});
        let node: Node = object(node);
        volume(&claim, &class, None, |name| {
            (name == "a").then(|| Arc::new(node))
        })
    }

    #[test]
    fn a_volume_is_a_directory_of_the_chosen_node() {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let made =
            serde_json::to_value(provisioned(spec, Some("a")).expect("a volume")).expect("JSON");
        assert_eq!(made["spec"]["local"]["path"], "/data/pvc-7");
        assert_eq!(made["metadata"]["labels"][NODE], "a");
        assert_eq!(made["metadata"]["finalizers"], json!([FINALIZER]));
        let requirement = &made["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"]
            [0];
        assert_eq!(requirement["values"], json!(["host-a"]));

        assert_eq!(
            provisioned(json!({}), Some("b")),
            Err(Rejection::Node("b".to_owned()))
        );
        assert_eq!(provisioned(json!({}), None), Err(Rejection::Unscheduled));
        let selecting = json!({"selector": {"matchLabels": {"data": "old"}}});
        for (spec, chosen) in [
            (json!({"volumeMode": "Block"}), Some("a")),
            (selecting, Some("a")),
        ] {
            assert!(matches!(
                provisioned(spec, chosen),
                Err(Rejection::Never(_))
            ));
        }
    }

    #[test]
    fn a_file_system_for_many_nodes_is_shared_if_its_node_has_nfs() {
        let class =
            object(json!({"metadata": {"name": "sized"}, "provisioner": sized::PROVISIONER}));
        for (access, mode, label, expected) in [
            ("ReadWriteMany", Mode::Filesystem, Some("true"), true),
            ("ReadOnlyMany", Mode::Filesystem, Some("true"), true),
            ("ReadWriteOnce", Mode::Filesystem, Some("true"), false),
            ("ReadWriteMany", Mode::Block, Some("true"), false),
            ("ReadWriteMany", Mode::Filesystem, Some("false"), false),
            ("ReadWriteMany", Mode::Filesystem, None, false),
        ] {
            let claim = object(json!({"metadata": {"annotations": {SELECTED_NODE: "a"}},
                "spec": {"accessModes": [access], "volumeMode": mode}}));
            let node: Node = object(
                json!({"metadata": {"name": "a", "labels": label.map(|it| json!({sharing::CAPABLE: it})),
                "annotations": {FOLDER: "/data", sized::ROOM: json!(Room::Bytes(0)).to_string()}}}),
            );
            let made = volume(&claim, &class, None, |_| Some(Arc::new(node))).expect("a volume");
            let of_other_node = |key: &str| (key == sharing::CAPABLE).then_some("true");
            assert_eq!(
                keelson_client::local_volumes::is_shared(&made),
                expected,
                "{access} {mode:?} {label:?}"
            );
            assert_eq!(
                keelson_client::storage::is_reachable(&made, of_other_node),
                expected
            );
        }
    }

    #[test]
    fn an_image_needs_a_usable_node_that_has_its_source() {
        let class =
            object(json!({"metadata": {"name": "sized"}, "provisioner": sized::PROVISIONER}));
        for (mode, room, source_node, capacity) in [
            (Mode::Filesystem, Room::Bytes(0), "a", Some(208 << 20)),
            (Mode::Block, Room::Bytes(0), "a", Some(1 << 20)),
            (Mode::Block, Room::Bytes(0), "b", None),
            (
                Mode::Block,
                Room::Unusable("no loop devices".into()),
                "a",
                None,
            ),
        ] {
            let claim = object(json!({"metadata": {"annotations": {SELECTED_NODE: "a"}},
                "spec": {"volumeMode": mode, "resources": {"requests": {"storage": "1k"}}}}));
            let node: Node = object(
                json!({"metadata": {"annotations": {FOLDER: "/data", sized::ROOM: json!(room).to_string()}}}),
            );
            assert_eq!(
                why_no_node_is_usable([&node].into_iter()).is_none(),
                room == Room::Bytes(0)
            );
            let origin = Origin {
                source: keelson_volumes::image::Source::Volume("v".into()),
                node: source_node.into(),
                shape: requested_shape(&claim),
            };
            let made = volume(&claim, &class, Some(&origin), |_| Some(Arc::new(node))).ok();
            assert_eq!(
                made.as_ref().and_then(keelson_client::local_volumes::shape),
                capacity.map(|capacity| Shape { mode, capacity })
            );
        }
    }

    #[test]
    fn the_policy_decides_about_the_directory() {
        let step = |policy: &str, phase: &str, finalizers: Value| {
            let volume = json!({"metadata": {"finalizers": finalizers}, "spec": {"persistentVolumeReclaimPolicy": policy},
                "status": {"phase": phase}});
            upkeep(&object(volume))
        };
        assert_eq!(step("Delete", "Bound", json!([FINALIZER])), Step::Nothing);
        assert_eq!(
            step("Delete", "Released", json!([FINALIZER])),
            Step::Reclaim
        );
        assert_eq!(step("Retain", "Released", json!([])), Step::Nothing);
        assert_eq!(
            step("Retain", "Bound", json!(["x", FINALIZER])),
            Step::Finalizers(vec!["x".to_owned()])
        );
        assert_eq!(
            step("Delete", "Bound", json!([])),
            Step::Finalizers(vec![FINALIZER.to_owned()])
        );
    }
}
