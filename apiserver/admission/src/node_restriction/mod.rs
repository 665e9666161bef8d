//! NodeRestriction: a node's agent writes only its own Node, Lease and CSINode and the pods that
//! run on it, and gets tokens only for those pods. The rules are upstream's
//! (`plugin/pkg/admission/noderestriction`), and more for local volumes, their snapshots and
//! WireGuard keys.

mod certificates;
mod keys;
mod nodes;
mod pods;
mod storage;
mod tokens;

use apiserver_cluster::certificates::SigningRequest;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::Value;

use super::forbidden;

const LEASES: &str = "kube-node-lease";
const NODE_SIGNERS: [&str; 2] = [
    "kubernetes.io/kubelet-serving",
    "kubernetes.io/kube-apiserver-client-kubelet",
];

pub struct NodeRestriction;

#[async_trait]
impl Plugin for NodeRestriction {
    fn name(&self) -> &'static str {
        "NodeRestriction"
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        operation != Operation::Connect
            && matches!(
                (kind.group.as_ref(), kind.resource.as_ref()),
                (
                    "",
                    "pods"
                        | "nodes"
                        | "persistentvolumeclaims"
                        | "persistentvolumes"
                        | "serviceaccounts"
                ) | (
                    "certificates.k8s.io",
                    "certificatesigningrequests" | "podcertificaterequests"
                ) | ("coordination.k8s.io", "leases")
                    | ("resource.k8s.io", "resourceslices")
                    | ("snapshot.storage.k8s.io", "volumesnapshotcontents")
                    | ("storage.k8s.io", "csinodes")
            )
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let Some(node) = attributes.user.node() else {
            return Ok(());
        };
        if node.is_empty() {
            return Err(forbidden(
                attributes,
                format!(
                    "could not determine node from user {:?}",
                    attributes.user.name
                ),
            ));
        }
        match (attributes.kind.resource.as_ref(), attributes.subresource) {
            ("pods", _) => pods::admit(attributes, node).await,
            ("podcertificaterequests", _) => certificates::admit(attributes, node).await,
            ("serviceaccounts", "token") => tokens::admit(attributes, node).await,
            (resource, _) => {
                check(attributes, node).map_err(|why| forbidden(attributes, why))?;
                if resource == "nodes" {
                    keys::admit(attributes, node).await
                } else {
                    Ok(())
                }
            }
        }
    }
}

/// The rules that need no other object.
fn check(attributes: &Attributes<'_>, node: &str) -> Result<(), String> {
    let Attributes {
        operation,
        subresource,
        name,
        old_object,
        ..
    } = *attributes;
    let (object, old) = (&*attributes.object, old_object.unwrap_or(&Value::Null));
    let not_its_own = |what: &str| {
        Err(format!(
            "can only access {what} with the same name as the requesting node"
        ))
    };
    match attributes.kind.resource.as_ref() {
        "nodes" if name != node => Err(format!(
            "node {node:?} is not allowed to modify node {name:?}"
        )),
        "nodes" if operation != Operation::Delete => nodes::check(object, old_object, node),
        "leases" if attributes.namespace != LEASES => Err(format!(
            "can only access leases in the {LEASES:?} system namespace"
        )),
        "leases" if name != node => not_its_own("node lease"),
        "csinodes" if name != node => not_its_own("CSINode"),
        "persistentvolumeclaims" if subresource != "status" => {
            Err("may only update PVC status".to_owned())
        }
        "persistentvolumeclaims" => storage::check_claim(object, old, node),
        "persistentvolumes" => storage::check_volume(object, old, node),
        "volumesnapshotcontents" => storage::check_snapshot_content(object, old, subresource, node),
        "resourceslices" if old_object.unwrap_or(object).sub("spec").text("nodeName") != node => {
            let verb = operation.name().to_lowercase();
            Err(format!(
                "can only {verb} ResourceSlice with the same NodeName as the requesting node"
            ))
        }
        "certificatesigningrequests" if operation == Operation::Create => {
            check_signing_request(object, node)
        }
        _ => Ok(()),
    }
}

fn check_signing_request(object: &Value, node: &str) -> Result<(), String> {
    if !NODE_SIGNERS.contains(&object.sub("spec").text("signerName")) {
        return Ok(());
    }
    let request =
        SigningRequest::of(object).map_err(|why| format!("unable to parse csr: {why}"))?;
    match request.common_names == [format!("system:node:{node}")] {
        true => Ok(()),
        false => Err(format!(
            "can only create a node CSR with CN=system:node:{node}"
        )),
    }
}

/// An object of the core group, or NotFound.
async fn existing(
    attributes: &Attributes<'_>,
    resource: &str,
    namespace: &str,
    name: &str,
) -> Result<Value, StatusError> {
    let entry = attributes
        .cluster
        .find("", resource, namespace, name)
        .await?;
    entry
        .ok_or_else(|| StatusError::not_found(&GroupResource::new("", resource), name))?
        .value()
}
