//! NamespaceExists: nothing is written in a namespace that does not exist. NamespaceLifecycle does
//! this and more.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::namespace_of;

pub struct NamespaceExists;

#[async_trait]
impl Plugin for NamespaceExists {
    fn name(&self) -> &'static str {
        "NamespaceExists"
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        kind.namespaced() && operation != Operation::Connect
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        namespace_of(attributes).await.map(drop)
    }
}
