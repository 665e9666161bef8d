//! CertificateSubjectRestriction: nobody asks for a certificate of `system:masters`, whose rights
//! cannot be taken back.

use apiserver_cluster::certificates::signers::CLIENT;
use apiserver_cluster::certificates::{SigningRequest, is_request};
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::forbidden;

pub struct CertificateSubjectRestriction;

#[async_trait]
impl Plugin for CertificateSubjectRestriction {
    fn name(&self) -> &'static str {
        "CertificateSubjectRestriction"
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        operation == Operation::Create && is_request(kind)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        if attributes.object.sub("spec").text("signerName") != CLIENT {
            return Ok(());
        }
        let request =
            SigningRequest::of(attributes.object).map_err(|why| forbidden(attributes, why))?;
        if request
            .organizations
            .iter()
            .any(|group| group == User::MASTERS)
        {
            return Err(forbidden(
                attributes,
                format!("use of {CLIENT} signer with system:masters group is not allowed"),
            ));
        }
        Ok(())
    }
}
