//! Changing the status of a PodCertificateRequest takes the verb `sign` on its signer.
//!
//! Upstream checks this during validation, so the error is a 422 and no flag turns it off. Here
//! only admission can wait for an authorizer.

use apiserver_cluster::certificates::{GROUP, permit};
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, same};
use async_trait::async_trait;
use keelson_objects::field::FieldError;
use keelson_objects::status::StatusError;

pub struct PodCertificateSigning;

#[async_trait]
impl Plugin for PodCertificateSigning {
    fn name(&self) -> &'static str {
        "PodCertificateSigning"
    }

    fn handles(&self, _operation: Operation, kind: &Kind, subresource: &str) -> bool {
        subresource == "status" && kind.group == GROUP && kind.resource == "podcertificaterequests"
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let changed = attributes
            .old_object
            .filter(|old| !same(old.sub("status"), attributes.object.sub("status")));
        let Some(old) = changed else { return Ok(()) };
        permit(attributes.cluster, attributes.user, "sign", old)
            .await
            .map_err(|_| {
                let (user, signer) = (&attributes.user.name, old.sub("spec").text("signerName"));
                let why =
                    format!("User {user:?} is not permitted to \"sign\" for signer {signer:?}");
                let error = FieldError::forbidden(&"spec.signerName".into(), why);
                StatusError::invalid(GROUP, &attributes.kind.kind, attributes.name, &[error])
            })
    }
}
