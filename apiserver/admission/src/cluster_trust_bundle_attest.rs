//! ClusterTrustBundleAttest: writing the ClusterTrustBundle of a signer takes the verb `attest` on
//! that signer.

use apiserver_cluster::certificates::{GROUP, permit};
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, same};
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::forbidden;

/// What pods and clients rely on. The garbage collector may change owners and finalizers without
/// the verb.
const ATTESTED: [&[&str]; 3] = [
    &["spec"],
    &["metadata", "labels"],
    &["metadata", "annotations"],
];

pub struct ClusterTrustBundleAttest;

#[async_trait]
impl Plugin for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        matches!(operation, Operation::Create | Operation::Update)
            && kind.group == GROUP
            && kind.resource == "clustertrustbundles"
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let bundle = &*attributes.object;
        let signer = bundle.sub("spec").text("signerName");
        let is_unchanged = attributes.old_object.is_some_and(|old| {
            ATTESTED
                .iter()
                .all(|path| same(old.at(path), bundle.at(path)))
        });
        if signer.is_empty()
            || is_unchanged
            || permit(attributes.cluster, attributes.user, "attest", bundle)
                .await
                .is_ok()
        {
            return Ok(());
        }
        Err(forbidden(
            attributes,
            format!("user not permitted to attest for signerName {signer:?}"),
        ))
    }
}
