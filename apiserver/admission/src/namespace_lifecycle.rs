//! NamespaceLifecycle: nothing is made in a namespace that does not exist or that is going, and the
//! system's own namespaces stay.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::{forbidden, is_namespace, namespace_of};

const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];

pub struct NamespaceLifecycle;

#[async_trait]
impl Plugin for NamespaceLifecycle {
    fn name(&self) -> &'static str {
        "NamespaceLifecycle"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        if is_namespace(kind) {
            return operation == Operation::Delete && subresource.is_empty();
        }
        // An object that has outlived its namespace must still be able to lose its finalizers.
        kind.namespaced() && operation == Operation::Create
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        if is_namespace(attributes.kind) {
            return match IMMORTAL.contains(&attributes.name) {
                true => Err(forbidden(attributes, "this namespace may not be deleted")),
                false => Ok(()),
            };
        }
        let name = attributes.namespace;
        let entry = namespace_of(attributes).await?;
        // every create passes here: the phase is at hand, the object would have to be parsed
        let kind = attributes
            .cluster
            .registry()
            .served_resource("", "namespaces");
        let phase = kind.and_then(|kind| entry.field(&kind, "status.phase"));
        if phase == Some("Terminating") {
            let why = format!(
                "unable to create new content in namespace {name} because it is being terminated"
            );
            let message = format!("namespace {name} is being terminated");
            return Err(forbidden(attributes, why).with_cause(
                "NamespaceTerminating",
                message,
                "metadata.namespace",
            ));
        }
        Ok(())
    }
}
