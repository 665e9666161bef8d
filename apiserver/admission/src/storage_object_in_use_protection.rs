//! StorageObjectInUseProtection: claims and volumes are born with the finalizer that holds them
//! while they are used.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_volumes::storage::{CLAIM_PROTECTION, VOLUME_PROTECTION};

use super::is_claim;

pub struct StorageObjectInUseProtection;

#[async_trait]
impl Plugin for StorageObjectInUseProtection {
    fn name(&self) -> &'static str {
        "StorageObjectInUseProtection"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        finalizer(kind).is_some() && operation == Operation::Create && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let Some(finalizer) = finalizer(attributes.kind) else {
            return Ok(());
        };
        let metadata = attributes.object.object("metadata");
        if metadata
            .strings("finalizers")
            .all(|present| present != finalizer)
        {
            let mut finalizers = metadata.items("finalizers").to_vec();
            finalizers.push(finalizer.into());
            metadata.put("finalizers", finalizers);
        }
        Ok(())
    }
}

fn finalizer(kind: &Kind) -> Option<&'static str> {
    match kind.resource.as_ref() {
        "persistentvolumes" if kind.group.is_empty() => Some(VOLUME_PROTECTION),
        _ => is_claim(kind).then_some(CLAIM_PROTECTION),
    }
}
