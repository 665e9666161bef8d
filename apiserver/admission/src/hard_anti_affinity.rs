//! LimitPodHardAntiAffinityTopology: a pod may keep others off its node, but not out of a whole
//! zone.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;

use super::{forbidden, is_pod_write};

const HOSTNAME: &str = "kubernetes.io/hostname";

pub struct LimitPodHardAntiAffinityTopology;

#[async_trait]
impl Plugin for LimitPodHardAntiAffinityTopology {
    fn name(&self) -> &'static str {
        "LimitPodHardAntiAffinityTopology"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod_write(operation, kind) && subresource.is_empty()
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let anti_affinity = attributes
            .object
            .at(&["spec", "affinity", "podAntiAffinity"]);
        let terms = anti_affinity.items("requiredDuringSchedulingIgnoredDuringExecution");
        let Some(key) = terms
            .iter()
            .map(|term| term.text("topologyKey"))
            .find(|key| *key != HOSTNAME)
        else {
            return Ok(());
        };
        let field = "affinity.PodAntiAffinity.RequiredDuringScheduling";
        Err(forbidden(
            attributes,
            format!("{field} has TopologyKey {key} but only key {HOSTNAME} is allowed"),
        ))
    }
}
