//! CertificateApproval: who approves or denies a request needs the verb `approve` on its signer.

use apiserver_cluster::certificates::{is_request, permit};
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::forbidden;

pub struct CertificateApproval;

#[async_trait]
impl Plugin for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        operation == Operation::Update && subresource == "approval" && is_request(kind)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let Some(old) = attributes.old_object else {
            return Ok(());
        };
        permit(attributes.cluster, attributes.user, "approve", old)
            .await
            .map_err(|why| forbidden(attributes, why))
    }
}
