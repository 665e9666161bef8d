//! PodTopologyLabels: a pod that gets its node gets the labels of the node's zone and region, which
//! it can then read by the downward API without the right to read nodes (KEP-4742).

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::selector::label::Labels;
use keelson_objects::status::StatusError;

use super::is_pod;

const LABELS: [&str; 2] = [
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

pub struct PodTopologyLabels;

#[async_trait]
impl Plugin for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        operation == Operation::Create && is_pod(kind) && matches!(subresource, "" | "binding")
    }

    /// The labels of a Binding become the pod's.
    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let target = attributes.object.sub("target");
        let name = match attributes.subresource {
            "" => attributes.object.sub("spec").text("nodeName"),
            _ if target.text("kind") == "Node" => target.text("name"),
            _ => return Ok(()),
        };
        let Some(node) = attributes.cluster.cached("", "nodes", "", name) else {
            return Ok(());
        };
        for key in LABELS {
            if let Some(value) = node.label(key) {
                attributes
                    .object
                    .object("metadata")
                    .object("labels")
                    .put(key, value);
            }
        }
        Ok(())
    }
}
