//! ExtendedResourceToleration: a pod that requests an extended resource, such as a GPU, tolerates
//! the taint of that name.

use std::collections::BTreeSet;

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::quantities::is_extended;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::json;

use super::is_pod_write;

pub struct ExtendedResourceToleration;

#[async_trait]
impl Plugin for ExtendedResourceToleration {
    fn name(&self) -> &'static str {
        "ExtendedResourceToleration"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod_write(operation, kind) && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let spec = attributes.object.object("spec");
        let containers = spec
            .items("containers")
            .iter()
            .chain(spec.items("initContainers"));
        let requested =
            containers.flat_map(|container| container.sub("resources").entries("requests"));
        let mut missing: BTreeSet<&str> = requested
            .map(|(name, _)| name)
            .filter(|name| is_extended(name))
            .collect();
        let own = spec.items("tolerations");
        for toleration in own {
            if (toleration.text("operator"), toleration.text("effect")) == ("Exists", "NoSchedule")
            {
                missing.remove(toleration.text("key"));
            }
        }
        if !missing.is_empty() {
            let more = missing
                .into_iter()
                .map(|key| json!({ "key": key, "operator": "Exists", "effect": "NoSchedule" }));
            let all: Vec<_> = own.iter().cloned().chain(more).collect();
            spec.put("tolerations", all);
        }
        Ok(())
    }
}
