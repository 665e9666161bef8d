//! The merge of server-side apply for one who owns nothing: an admission policy, which sets fields
//! while others write.

use keelson_objects::field_set::path::PathElement;
use serde_json::Value;

use super::Malformed;
use super::merge::merge;
use super::own::check;
use super::schema_node::{Form, SchemaNode};

/// Why a configuration cannot be applied.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Misfit {
    #[error("failed to convert patch object to typed object: {0}")]
    Unknown(Malformed),
    #[error("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}", .0.join(", "))]
    Atomic(Vec<String>),
    #[error("failed to merge patch: {0}")]
    Unmergeable(Malformed),
}

/// The object with what the configuration says, which may say nothing of what has one owner as a
/// whole.
pub fn overlay<'s>(
    schema: impl Into<SchemaNode<'s>>,
    object: &Value,
    config: &Value,
) -> Result<Value, Misfit> {
    let node = schema.into();
    check(node, config).map_err(Misfit::Unknown)?;
    let mut atomic = Vec::new();
    find_atomic(node, config, "", &mut atomic);
    if !atomic.is_empty() {
        return Err(Misfit::Atomic(atomic));
    }
    merge(node, object, config).map_err(Misfit::Unmergeable)
}

fn find_atomic(node: SchemaNode<'_>, value: &Value, path: &str, found: &mut Vec<String>) {
    if (value.is_object() || value.is_array()) && matches!(node.form(value), Form::Whole) {
        found.push(path.to_owned());
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        let below = format!("{path}{}", PathElement::Field(name.clone()));
        find_atomic(node.member(name).0, value, &below, found);
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        find_atomic(node.item(), item, &format!("{path}[{index}]"), found);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin;

    fn deployment(object: Value, config: Value) -> Result<Value, String> {
        overlay(builtin().kind("apps", "v1", "Deployment"), &object, &config)
            .map_err(|misfit| misfit.to_string())
    }

    #[test]
    fn fields_are_set_and_keyed_items_joined() {
        let pod = |volumes: Value| json!({"spec": {"template": {"spec": {"volumes": volumes}}}});
        let merged = deployment(pod(json!([{"name": "x"}])), pod(json!([{"name": "y"}])));
        assert_eq!(merged, Ok(pod(json!([{"name": "x"}, {"name": "y"}]))));
        let merged = deployment(
            pod(json!([{"name": "x"}, {"name": "y"}])),
            pod(json!([{"name": "y", "emptyDir": {}}])),
        );
        assert_eq!(
            merged,
            Ok(pod(json!([{"name": "x"}, {"name": "y", "emptyDir": {}}])))
        );
    }

    #[test]
    fn what_has_one_owner_is_left_alone() {
        let told =
            |config: Value| deployment(json!({"spec": {"replicas": 1}}), config).unwrap_err();
        assert_eq!(
            told(json!({"spec": {"selector": {"matchLabels": {"l": "v"}}}})),
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.selector"
        );
        assert_eq!(
            told(json!({"spec": {"replicasx": 1}})),
            "failed to convert patch object to typed object: .spec.replicasx: field not declared in schema"
        );
    }
}
