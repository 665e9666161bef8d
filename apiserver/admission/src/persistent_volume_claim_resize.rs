//! PersistentVolumeClaimResize: a claim grows only where its class says that volumes can.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use apiserver_validation::{quantity_of, storage};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{assumed, forbidden, is_claim};

const SIZE: &[&str] = &["spec", "resources", "requests", "storage"];

pub struct PersistentVolumeClaimResize;

#[async_trait]
impl Plugin for PersistentVolumeClaimResize {
    fn name(&self) -> &'static str {
        "PersistentVolumeClaimResize"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_claim(kind) && operation == Operation::Update && subresource.is_empty()
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let old = attributes.old_object.unwrap_or(&Value::Null);
        if !grows(attributes.object, old) {
            return Ok(());
        }
        if storage::phase(old) != "Bound" {
            return Err(forbidden(
                attributes,
                "Only bound persistent volume claims can be expanded",
            ));
        }
        let class = storage::class(old);
        let class = match class {
            "" => None,
            class => {
                assumed::current(
                    attributes.cluster,
                    ("storage.k8s.io", "storageclasses"),
                    "",
                    class,
                )
                .await?
            }
        };
        let class = class.and_then(|class| class.value().ok());
        if class.is_some_and(|class| class.flag("allowVolumeExpansion") == Some(true)) {
            return Ok(());
        }
        let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        Err(forbidden(attributes, why))
    }
}

fn grows(claim: &Value, old: &Value) -> bool {
    quantity_of(claim.at(SIZE)) > quantity_of(old.at(SIZE))
}
