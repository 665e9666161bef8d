//! CertificateSigning: who changes a request's status needs the verb `sign` on its signer.

use apiserver_cluster::certificates::{is_request, permit};
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, same_as};
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::forbidden;

pub struct CertificateSigning;

#[async_trait]
impl Plugin for CertificateSigning {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        operation == Operation::Update && subresource == "status" && is_request(kind)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let changed = attributes.old_object.filter(|old| {
            !same_as(
                "certificates.v1.CertificateSigningRequestStatus",
                old.sub("status"),
                attributes.object.sub("status"),
            )
        });
        let Some(old) = changed else { return Ok(()) };
        permit(attributes.cluster, attributes.user, "sign", old)
            .await
            .map_err(|why| forbidden(attributes, why))
    }
}
