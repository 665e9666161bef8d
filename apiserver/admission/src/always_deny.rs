//! AlwaysDeny: every write is refused. Upstream keeps it for tests.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::forbidden;

pub struct AlwaysDeny;

#[async_trait]
impl Plugin for AlwaysDeny {
    fn name(&self) -> &'static str {
        "AlwaysDeny"
    }

    fn handles(&self, _operation: Operation, _kind: &Kind, _subresource: &str) -> bool {
        true
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        Err(forbidden(
            attributes,
            "admission control is denying all modifications",
        ))
    }
}
