//! DenyServiceExternalIPs: no Service gains an external IP, with which it could capture others'
//! traffic (CVE-2020-8554).

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::forbidden;

pub struct DenyServiceExternalIps;

#[async_trait]
impl Plugin for DenyServiceExternalIps {
    fn name(&self) -> &'static str {
        "DenyServiceExternalIPs"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        let is_service = kind.group.is_empty() && kind.resource == "services";
        is_service
            && subresource.is_empty()
            && matches!(operation, Operation::Create | Operation::Update)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let before = attributes
            .old_object
            .map(|old| old.sub("spec").items("externalIPs"))
            .unwrap_or_default();
        match attributes
            .object
            .sub("spec")
            .items("externalIPs")
            .iter()
            .all(|address| before.contains(address))
        {
            true => Ok(()),
            false => Err(forbidden(
                attributes,
                "Use of external IPs is denied by admission control",
            )),
        }
    }
}
