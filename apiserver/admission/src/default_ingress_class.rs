//! DefaultIngressClass: an Ingress that names no class gets the default one, if there is one.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_objects::{keys, meta};
use serde_json::Value;

use super::{assumed, youngest};

const GROUP: &str = "networking.k8s.io";
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// How a class was named before there was a field.
const CLASS: &str = "kubernetes.io/ingress.class";

pub struct DefaultIngressClass;

#[async_trait]
impl Plugin for DefaultIngressClass {
    fn name(&self) -> &'static str {
        "DefaultIngressClass"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        operation == Operation::Create
            && kind.resource == "ingresses"
            && kind.group == GROUP
            && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let ingress = &*attributes.object;
        if ingress.sub("spec").present("ingressClassName")
            || meta::annotation(ingress, CLASS).is_some()
        {
            return Ok(());
        }
        // A chart makes its class a moment before its Ingress, and nothing would mend that one
        // later.
        attributes.cluster.caught_up().await?;
        let classes = assumed::list(attributes.cluster, (GROUP, "ingressclasses"), "");
        let classes: Vec<Value> = classes
            .iter()
            .filter_map(|class| class.value().ok())
            .collect();
        let defaults = || {
            classes
                .iter()
                .filter(|class| meta::annotation(class, IS_DEFAULT) == Some("true"))
        };
        // The built-in class is the default only if no other is, even one that was made in the
        // cluster's first second.
        let installed =
            defaults().filter(|class| class.sub("spec").text("controller") != keys::GATEWAY);
        if let Some(class) = youngest(installed).or_else(|| youngest(defaults())) {
            attributes
                .object
                .object("spec")
                .put("ingressClassName", class);
        }
        Ok(())
    }
}
