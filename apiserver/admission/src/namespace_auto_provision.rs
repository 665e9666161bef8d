//! NamespaceAutoProvision: a namespace is created with the first object in it.

use apiserver_cluster::request::Request;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::json;

use super::forbidden;

pub struct NamespaceAutoProvision;

#[async_trait]
impl Plugin for NamespaceAutoProvision {
    fn name(&self) -> &'static str {
        "NamespaceAutoProvision"
    }

    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        kind.namespaced() && operation == Operation::Create
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let (cluster, name) = (attributes.cluster, attributes.namespace);
        if attributes.dry_run || cluster.cached("", "namespaces", "", name).is_some() {
            return Ok(());
        }
        let Some(kind) = cluster.registry().served_resource("", "namespaces") else {
            return Ok(());
        };
        match cluster
            .call(Request::to_create(
                &kind,
                "",
                name,
                &json!({ "metadata": { "name": name } }),
            ))
            .await
        {
            Err(error) if !error.is_already_exists() => Err(forbidden(attributes, error)),
            _ => Ok(()),
        }
    }
}
