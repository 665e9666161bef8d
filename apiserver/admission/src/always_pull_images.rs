//! AlwaysPullImages: every image is pulled with the pod's own credentials, so no pod runs what
//! another tenant left on the node.
//!
//! Unlike upstream's plugin, this one also covers ephemeral containers.

use std::collections::HashSet;

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use apiserver_validation::pods::references::CONTAINER_LISTS;
use async_trait::async_trait;
use keelson_objects::field::{FieldError, Path};
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{EPHEMERAL_CONTAINERS, forbidden, is_pod_write};

pub struct AlwaysPullImages;

#[async_trait]
impl Plugin for AlwaysPullImages {
    fn name(&self) -> &'static str {
        "AlwaysPullImages"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod_write(operation, kind) && matches!(subresource, "" | EPHEMERAL_CONTAINERS)
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        for (list, index, field) in pull_policies(attributes) {
            let item = &mut attributes.object["spec"][list][index];
            *field.iter().fold(item, |value, name| &mut value[*name]) = "Always".into();
        }
        Ok(())
    }

    /// A mutating webhook may have changed them since.
    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        for (list, index, field) in pull_policies(attributes) {
            let policy = attributes.object.sub("spec").items(list)[index].at(field);
            if policy != "Always" {
                let path = Path::new("spec")
                    .child(list)
                    .index(index)
                    .child(&field.join("."));
                return Err(forbidden(
                    attributes,
                    FieldError::not_supported(&path, policy.clone(), &["Always"]),
                ));
            }
        }
        Ok(())
    }
}

/// The fields that must say `Always`: a list in the spec, an index in it, and a path in that item.
fn pull_policies(
    attributes: &Attributes<'_>,
) -> Vec<(&'static str, usize, &'static [&'static str])> {
    let (spec, old) = (
        attributes.object.sub("spec"),
        attributes.old_object.unwrap_or(&Value::Null).sub("spec"),
    );
    let is_ephemeral = attributes.subresource == EPHEMERAL_CONTAINERS;
    if !is_ephemeral && attributes.old_object.is_some() && images(spec).is_subset(&images(old)) {
        return Vec::new();
    }
    let mut policies: Vec<(&str, usize, &[&str])> = Vec::new();
    for list in CONTAINER_LISTS {
        for (index, container) in spec.items(list).iter().enumerate() {
            let is_new = || {
                old.items(list)
                    .iter()
                    .all(|other| other.text("name") != container.text("name"))
            };
            if container.is_object() && (!is_ephemeral || is_new()) {
                policies.push((list, index, &["imagePullPolicy"]));
            }
        }
    }
    for (index, volume) in spec.items("volumes").iter().enumerate() {
        if !is_ephemeral && volume.sub("image").is_object() {
            policies.push(("volumes", index, &["image", "pullPolicy"]));
        }
    }
    policies
}

fn images(spec: &Value) -> HashSet<&str> {
    CONTAINER_LISTS
        .iter()
        .flat_map(|list| spec.items(list))
        .map(|container| container.text("image"))
        .collect()
}
