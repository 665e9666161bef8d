//! What an agent may do to pods: create mirror pods, and report on, evict and delete the pods of
//! its node.

use apiserver_pipeline::{Attributes, Operation};
use apiserver_validation::fields::{Fields, same};
use apiserver_validation::meta::unchanged;
use apiserver_validation::pods::{MIRROR, is_mirror, references};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::existing;
use crate::forbidden;

/// Types of volumes and of projected sources that need an API object, beyond the Secrets and
/// ConfigMaps that they name.
const VOLUMES: [(&str, &str); 4] = [
    ("csi", "csidrivers (via CSI volumes)"),
    ("glusterfs", "endpoints (via glusterFS volumes)"),
    ("persistentVolumeClaim", "persistentvolumeclaims"),
    (
        "ephemeral",
        "persistentvolumeclaims (via ephemeral volumes)",
    ),
];
const PROJECTED: [(&str, &str); 5] = [
    ("configMap", "configmaps (via projected volumes)"),
    ("secret", "secrets (via projected volumes)"),
    (
        "serviceAccountToken",
        "serviceaccounts (via projected volumes)",
    ),
    ("clusterTrustBundle", "clustertrustbundles"),
    ("podCertificate", "podcertificates"),
];

pub(super) async fn admit(attributes: &Attributes<'_>, node: &str) -> Result<(), StatusError> {
    let runs_here = |pod: &Value| pod.sub("spec").text("nodeName") == node;
    let (pod, old) = (
        &*attributes.object,
        attributes.old_object.unwrap_or(&Value::Null),
    );
    let why = match (attributes.operation, attributes.subresource) {
        (Operation::Create, "") => return admit_mirror(attributes, node).await,
        (Operation::Delete, "") if runs_here(old) => return Ok(()),
        (Operation::Delete, "") => {
            format!("node {node:?} can only delete pods with spec.nodeName set to itself")
        }
        (operation, "") => {
            format!(
                "unexpected operation {:?}, node {node:?} can only create and delete mirror pods",
                operation.name()
            )
        }
        (_, "status") if !runs_here(old) => {
            format!(
                "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
            )
        }
        (_, "status") => match others_field(pod, old) {
            Some(field) => format!("node {node:?} cannot update {field}"),
            None => return Ok(()),
        },
        (_, "eviction") => match runs_here(
            &existing(attributes, "pods", attributes.namespace, attributes.name).await?,
        ) {
            true => return Ok(()),
            false => format!("node {node} can only evict pods with spec.nodeName set to itself"),
        },
        (_, other) => format!(
            "unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"
        ),
    };
    Err(forbidden(attributes, why))
}

/// What an update of the status changes that is not the agent's, as upstream's message spells it.
fn others_field(pod: &Value, old: &Value) -> Option<&'static str> {
    let differs = |field| !same(pod.sub("status").sub(field), old.sub("status").sub(field));
    if !unchanged(pod, old, "labels") {
        Some("labels through pod status")
    } else if differs("resourceClaimStatuses") {
        Some("resource claim statues")
    } else {
        differs("extendedResourceClaimStatus").then_some("extended resource claim status")
    }
}

async fn admit_mirror(attributes: &Attributes<'_>, node: &str) -> Result<(), StatusError> {
    let claimed = owner_uid(attributes.object, node).map_err(|why| forbidden(attributes, why))?;
    let object = existing(attributes, "nodes", "", node).await?;
    if claimed != meta::uid(&object) {
        return Err(forbidden(
            attributes,
            format!(
                "node {node} UID mismatch: expected {claimed} got {}",
                meta::uid(&object)
            ),
        ));
    }
    match referenced_resource(attributes.object.sub("spec")) {
        Some(what) => Err(forbidden(
            attributes,
            format!("node {node:?} can not create pods that reference {what}"),
        )),
        None => Ok(()),
    }
}

/// The uid that a mirror pod gives for its node, which must be its only owner.
fn owner_uid<'a>(pod: &'a Value, node: &str) -> Result<&'a str, String> {
    if !is_mirror(pod) {
        return Err(format!(
            "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
        ));
    }
    let is_node = |owner: &Value| {
        ["apiVersion", "kind", "name"].map(|field| owner.text(field)) == ["v1", "Node", node]
    };
    let required = match meta::owner_references(pod) {
        _ if pod.sub("spec").text("nodeName") != node => "spec.nodeName",
        [_, _, ..] => "a single owner reference",
        [owner] if is_node(owner) && owner.flag("controller") != Some(true) => {
            "a controller owner reference"
        }
        [owner] if is_node(owner) && owner.flag("blockOwnerDeletion") == Some(true) => {
            return Err(format!(
                "node {node:?} must not set blockOwnerDeletion on an owner reference"
            ));
        }
        [owner] if is_node(owner) => return Ok(owner.text("uid")),
        _ => "an owner reference",
    };
    Err(format!(
        "node {node:?} can only create pods with {required} set to itself"
    ))
}

/// The first kind of API object that the pod needs (upstream's `HasAPIObjectReference`).
fn referenced_resource(spec: &Value) -> Option<&'static str> {
    let first_in = |holder: &Value, table: &[(&str, &'static str)]| {
        table
            .iter()
            .find(|(field, _)| holder.present(field))
            .map(|(_, resource)| *resource)
    };
    let named = [
        (
            !spec.text("serviceAccountName").is_empty(),
            "serviceaccounts",
        ),
        (!references::secrets(spec).is_empty(), "secrets"),
        (!references::config_maps(spec).is_empty(), "configmaps"),
        (!spec.items("resourceClaims").is_empty(), "resourceclaims"),
    ];
    named
        .into_iter()
        .find_map(|(is_named, resource)| is_named.then_some(resource))
        .or_else(|| {
            spec.items("volumes").iter().find_map(|volume| {
                let mut sources = volume.sub("projected").items("sources").iter();
                first_in(volume, &VOLUMES)
                    .or_else(|| sources.find_map(|source| first_in(source, &PROJECTED)))
            })
        })
}
