//! DefaultStorageClass: a claim that names no class gets the default one, if there is one.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::storage::is_default_class;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_volumes::storage::BETA_CLASS;
use serde_json::Value;

use super::{assumed, is_claim, youngest};

pub struct DefaultStorageClass;

#[async_trait]
impl Plugin for DefaultStorageClass {
    fn name(&self) -> &'static str {
        "DefaultStorageClass"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_claim(kind) && operation == Operation::Create && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        if names_class(attributes.object) {
            return Ok(());
        }
        let classes = assumed::list(attributes.cluster, ("storage.k8s.io", "storageclasses"), "");
        let classes: Vec<Value> = classes
            .iter()
            .filter_map(|class| class.value().ok())
            .collect();
        if let Some(class) = default_class(&classes) {
            attributes
                .object
                .object("spec")
                .put("storageClassName", class);
        }
        Ok(())
    }
}

/// The empty class is a choice, too.
fn names_class(claim: &Value) -> bool {
    claim.at(&["metadata", "annotations"]).present(BETA_CLASS)
        || claim.sub("spec").present("storageClassName")
}

fn default_class(classes: &[Value]) -> Option<&str> {
    youngest(classes.iter().filter(|class| is_default_class(class)))
}

#[cfg(test)]
mod tests {
    use keelson_volumes::storage::DEFAULT_CLASS;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_youngest_default_is_taken() {
        let class = |name: &str, made: &str, default: &str| json!({"metadata": {"name": name, "creationTimestamp": made, "annotations": {DEFAULT_CLASS: default}}});
        let classes = [
            class("none", "2026-03-01T00:00:00Z", "false"),
            class("old", "2026-01-01T00:00:00Z", "true"),
            class("young", "2026-02-01T00:00:00Z", "true"),
        ];
        assert_eq!(default_class(&classes), Some("young"));
        assert_eq!(default_class(&classes[..1]), None);
        assert!(
            names_class(&json!({"spec": {"storageClassName": ""}}))
                && !names_class(&json!({"spec": {}}))
        );
    }
}
