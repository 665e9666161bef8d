//! The annotation in which `kubectl apply` keeps what it applied last, and the way from there to
//! server-side apply.

use std::collections::BTreeSet;

use keelson_objects::meta;
use serde_json::{Map, Value};

use super::compare::compare;
use super::own;
use super::schema_node::SchemaNode;

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The field manager that moves over; who does not want it takes another name.
pub(super) const MANAGER: &str = "kubectl";
/// Upstream's limit of all annotations together.
const ANNOTATIONS: usize = 256 * 1024;

/// The fields that were applied last and still are as they were applied. None: there is no such
/// configuration.
pub(super) fn fields(
    node: SchemaNode<'_>,
    live: &Value,
    api_version: &str,
) -> Option<BTreeSet<String>> {
    let last: Value = serde_json::from_str(meta::annotation(live, ANNOTATION)?).ok()?;
    if meta::api_version(&last) != api_version {
        return None;
    }
    let mut own = own::fields(node, &last).ok()?;
    let changes = compare(node, &last, live).ok()?;
    own.subtract(&changes.set);
    own.subtract(&changes.removed);
    Some(own.paths().into_iter().collect())
}

/// Writes what was applied now, for a client that goes on in the old way. Where there is no
/// annotation, none is made.
pub(super) fn renew(object: &mut Value, config: &Value) {
    if meta::annotation(object, ANNOTATION).is_none_or(str::is_empty) {
        return;
    }
    let mut config = sorted(config);
    meta::remove_annotation(&mut config, ANNOTATION);
    meta::set_annotation(object, ANNOTATION, &format!("{config}\n"));
    let size = |annotations: &Map<String, Value>| {
        annotations
            .iter()
            .map(|(name, value)| name.len() + value.as_str().map_or(0, str::len))
            .sum::<usize>()
    };
    if meta::annotations(object).map_or(0, size) > ANNOTATIONS {
        meta::remove_annotation(object, ANNOTATION);
    }
}

/// With the members of all objects by name, as Go writes them.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let mut members: Vec<_> = members
                .iter()
                .map(|(name, value)| (name.clone(), sorted(value)))
                .collect();
            members.sort_by(|left, right| left.0.cmp(&right.0));
            Value::Object(members.into_iter().collect())
        }
        Value::Array(items) => items.iter().map(sorted).collect(),
        scalar => scalar.clone(),
    }
}
