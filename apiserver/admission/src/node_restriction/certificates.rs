//! The PodCertificateRequests that an agent may create. Signers trust the identity in a request, so
//! all of it must be true.

use apiserver_auth::request_info::RequestInfo;
use apiserver_pipeline::{Attributes, Operation};
use apiserver_validation::fields::Fields;
use apiserver_validation::pods::is_mirror;
use keelson_objects::meta;
use keelson_objects::status::StatusError;

use super::existing;
use crate::forbidden;

/// Allows a signer that the pod does not name. The signer stands in the place of the resource.
const SIGNER_VERB: &str = "request-podcertificate-signer";

pub(super) async fn admit(attributes: &Attributes<'_>, node: &str) -> Result<(), StatusError> {
    let reject = |why: String| Err(forbidden(attributes, why));
    if attributes.operation != Operation::Create {
        return reject(format!(
            "unexpected operation {}",
            attributes.operation.name()
        ));
    }
    let spec = attributes.object.sub("spec");
    let [named_node, name, account, signer] =
        ["nodeName", "podName", "serviceAccountName", "signerName"].map(|field| spec.text(field));
    if named_node != node {
        return reject(format!(
            "PodCertificateRequest.Spec.NodeName={named_node:?}, which is not the requesting node {node:?}"
        ));
    }
    // A pod of a StatefulSet gets its predecessor's name, which the cache may still show.
    attributes.cluster.caught_up().await?;
    let pod = existing(attributes, "pods", attributes.namespace, name).await?;
    if pod.sub("spec").text("nodeName") != node {
        return reject(format!(
            "pod {name:?} is not running on node {node:?} named in the PodCertificateRequest"
        ));
    }
    if is_mirror(&pod) {
        return reject(format!("pod {name:?} is a mirror pod"));
    }
    if pod.sub("spec").text("serviceAccountName") != account {
        return reject(format!(
            "pod {name:?} does not have the service account {account:?}"
        ));
    }
    let node = existing(attributes, "nodes", "", node).await?;
    let account = existing(attributes, "serviceaccounts", attributes.namespace, account).await?;
    for (field, object) in [
        ("podUID", &pod),
        ("nodeUID", &node),
        ("serviceAccountUID", &account),
    ] {
        if spec.text(field) != meta::uid(object) {
            return reject(format!(
                "spec.{field} is not the UID of {:?}",
                meta::name(object)
            ));
        }
    }
    let is_mounted = pod.sub("spec").items("volumes").iter().any(|volume| {
        volume
            .sub("projected")
            .items("sources")
            .iter()
            .any(|source| source.sub("podCertificate").sub("signerName") == signer)
    });
    let info = RequestInfo {
        verb: SIGNER_VERB,
        resource: signer,
        ..attributes.request.info()
    };
    if is_mounted
        || attributes
            .cluster
            .evaluate(attributes.user, &info)
            .await
            .is_allowed()
    {
        return Ok(());
    }
    reject(format!(
        "pod {name:?} has no podCertificate source with the signer {signer:?}"
    ))
}
