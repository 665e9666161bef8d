//! `plan apply`: each object goes through a dry run with the caller's own rights, and sees those
//! before it. What they need of each other is checked when all are written, and then the workloads
//! are rolled out.

use std::sync::Arc;

use apiserver_cluster::request::{APPLY, Body, Request};
use apiserver_registry::{Kind, Verb};
use apiserver_validation::fields::{Fields, FieldsMut, is_empty, same};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde::Deserialize;
use serde_json::{Value, json};

use super::effects::Type;
use super::workloads::{Tracked, is_workload};
use super::world::World;
use super::{configuration, references};
use crate::objects::{Ref, group_and_kind};
use crate::view::Sender;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Apply {
    /// Objects that name no namespace get this one.
    namespace: String,
    pub objects: Vec<Value>,
    #[serde(default)]
    server_side: bool,
    #[serde(default)]
    force_conflicts: bool,
}

pub fn apply(world: &mut World, mut options: Apply) -> Result<(), StatusError> {
    let (memory, mut writes) = (&world.view.memory, Vec::new());
    for mut object in std::mem::take(&mut options.objects)
        .into_iter()
        .take_while(|_| memory.check().is_ok())
    {
        let Some(kind) = world.view.kind_of(&object) else {
            // kubectl looks up all kinds before its first write, so a CustomResourceDefinition in
            // the same file comes too late.
            let (kind, version) = (meta::kind(&object), meta::api_version(&object));
            let message = format!(
                "the cluster has no kind {kind} in {version}; a CRD needs an earlier apply"
            );
            world.report(Type::Rejected, &object, message);
            continue;
        };
        match meta::namespace(&object) {
            _ if !kind.namespaced() => drop(object.object("metadata").remove_field("namespace")),
            "" => meta::set_text(&mut object, "namespace", &options.namespace),
            _ => {}
        }
        match one(world, &kind, &object, &options) {
            Ok(write) => writes.extend(write),
            Err(failure) => world.report(Type::Rejected, &object, failure.to_string()),
        }
    }
    for Write {
        object,
        is_new,
        has_new_data,
    } in writes
    {
        let Some(object) = world.admission.written.get(&object).cloned() else {
            continue;
        };
        references::check(world, &object);
        if has_new_data {
            configuration::roll_users(world, &object, true);
        }
        if has_new_data && !is_new {
            configuration::report_lost_keys(world, &object);
        }
        if is_new && group_and_kind(&object) == ("", "Pod") {
            world.add_pod(object, None)?;
        }
    }
    Ok(())
}

/// A write to an object that the file creates or changes.
struct Write {
    object: Ref,
    is_new: bool,
    /// It is a ConfigMap or a Secret, and more than its metadata has changed.
    has_new_data: bool,
}

/// None: the object stays as it is.
fn one(
    world: &mut World,
    kind: &Arc<Kind>,
    object: &Value,
    options: &Apply,
) -> Result<Option<Write>, StatusError> {
    let (view, this) = (world.view, Ref::of(object));
    let is_incomplete = this.name.is_empty() || (kind.namespaced() && this.namespace.is_empty());
    if is_incomplete || this.name.contains('/') || this.namespace.contains('/') {
        return Err(StatusError::bad_request(
            "an object needs a name and a namespace, each without a slash",
        ));
    }
    let stored = view.stored(kind, &this.namespace, &this.name)?;
    let last: Option<Value> = stored
        .as_ref()
        .and_then(|stored| serde_json::from_str(meta::annotation(stored, LAST_APPLIED)?).ok());
    let (verb, name) = if stored.is_some() {
        (Verb::Patch, this.name.as_str())
    } else {
        (Verb::Create, "")
    };
    let (content_type, body) = match (&stored, last.filter(|_| !options.server_side)) {
        (None, _) => ("", object.clone()),
        (Some(stored), Some(last)) => (
            "application/merge-patch+json",
            three_way(&last, object, stored),
        ),
        (Some(_), None) => (APPLY, object.clone()),
    };
    let mut request = Request::own(verb, kind, &this.namespace, name);
    request.body = Body {
        bytes: body.to_string().into(),
        content_type: content_type.to_owned(),
    };
    (
        request.options.field_manager,
        request.options.field_validation,
    ) = ("kubectl".to_owned(), "Strict".to_owned());
    request.options.force =
        content_type == APPLY && (options.force_conflicts || !options.server_side);
    let mut result = view.dry_run(world.admission.assumed.clone(), Sender::Caller, request)?;
    if stored
        .as_ref()
        .is_some_and(|stored| same(&essence(stored), &essence(&result)))
    {
        world.report_ref(Type::Unchanged, this, "");
        return Ok(None);
    }
    // A file may have an object twice.
    let earlier = world
        .admission
        .written
        .get(&this)
        .filter(|it| group_and_kind(it) == group_and_kind(&result))
        .cloned();
    let charged = references::take_node_ports(world, object).and_then(|()| {
        world
            .admission
            .charge(kind, &result, earlier.as_ref().or(stored.as_ref()))
    });
    if let Err((r#type, why)) = charged {
        world.report_ref(r#type, this, why);
        return Ok(None);
    }
    let is_new = stored.is_none() && earlier.is_none();
    if is_workload(&result) {
        earlier
            .iter()
            .for_each(|earlier| drop(world.workloads.remove(meta::uid(earlier))));
        let tracked = Tracked {
            is_rolling: true,
            is_applied: true,
            ..Tracked::read(view, result.clone())
        };
        world
            .workloads
            .insert(meta::uid(&result).to_owned(), tracked);
    } else if kind.form.is_some() {
        world.report_ref(
            Type::Unforeseen,
            this.clone(),
            "what its operator does about it",
        );
    } else if meta::kind(&result) != "Pod" {
        if meta::kind(&result) == "PersistentVolume" && stored.is_none() {
            result.put("status", json!({ "phase": "Available" }));
        }
        world.put(result.clone());
    }
    world.report_ref(
        if is_new { Type::Created } else { Type::Changed },
        this.clone(),
        "",
    );
    stored
        .iter()
        .for_each(|stored| super::delete::report_losses(world, stored, &result));
    let differs = |field: &&str| {
        stored
            .as_ref()
            .is_none_or(|stored| !same(stored.sub(field), result.sub(field)))
    };
    let has_new_data = matches!(group_and_kind(&result), ("", "ConfigMap" | "Secret"))
        && ["data", "binaryData"].iter().any(differs);
    world.admission.write(kind, result)?;
    Ok(Some(Write {
        object: this,
        is_new,
        has_new_data,
    }))
}

/// Without what changes with every write.
fn essence(object: &Value) -> Value {
    let mut object = object.clone();
    object.remove_field("status");
    meta::remove_annotation(&mut object, LAST_APPLIED);
    meta::remove_annotation(&mut object, meta::TRACEPARENT);
    ["managedFields", "resourceVersion", "generation"]
        .iter()
        .for_each(|field| drop(object.object("metadata").remove_field(field)));
    object
}

/// The merge patch for what `kubectl apply` does to an object that it has applied before: fields
/// that have left the file go, and the others get the file's values. A list that differs is
/// replaced, where kubectl would keep the items that others have added.
fn three_way(last: &Value, wanted: &Value, stored: &Value) -> Value {
    let Some(fields) = wanted.as_object().filter(|_| stored.is_object()) else {
        return wanted.clone();
    };
    let applied = last.as_object().into_iter().flatten();
    let removed =
        applied.filter(|(name, old)| !fields.contains_key(*name) && !same(old, &Value::Null));
    let differs = |(name, value): &(&String, &Value)| {
        !(value.is_array() && *value == last.sub(name) && is_within(value, stored.sub(name)))
    };
    let changed = fields
        .iter()
        .filter(differs)
        .filter(|(_, value)| !value.is_null());
    let changed = changed.map(|(name, value)| {
        (
            name.clone(),
            three_way(last.sub(name), value, stored.sub(name)),
        )
    });
    removed
        .map(|(name, _)| (name.clone(), Value::Null))
        .chain(changed)
        .collect()
}

/// Whether the stored value has all that the wanted one has. It may have defaults beside that.
fn is_within(wanted: &Value, stored: &Value) -> bool {
    match (wanted, stored) {
        (Value::Object(fields), _) => fields
            .iter()
            .all(|(name, value)| is_within(value, stored.sub(name))),
        (Value::Array(items), Value::Array(all)) => items
            .iter()
            .all(|item| all.iter().any(|other| is_within(item, other))),
        // A zero value is not stored unless its field is a pointer.
        _ => same(wanted, stored) || (stored.is_null() && is_empty(wanted)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_removes_what_has_left_the_file_and_undoes_what_was_changed_by_hand() {
        let last = json!({"spec": {"nodeSelector": {"a": "b"}, "ports": [{"port": 1}], "containers": [{"image": "x"}]}});
        let wanted = json!({"spec": {"ports": [{"port": 1}], "containers": [{"image": "x"}], "replicas": 2}});
        let stored = json!({"spec": {"ports": [{"port": 1, "nodePort": 30000}], "containers": [{"image": "y"}]}});
        let patch =
            json!({"spec": {"nodeSelector": null, "containers": [{"image": "x"}], "replicas": 2}});
        assert_eq!(three_way(&last, &wanted, &stored), patch);
    }
}
