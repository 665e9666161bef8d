//! What the server itself says in an object's metadata.

use std::collections::HashSet;

use apiserver_cluster::request::Request;
use keelson_objects::status::{GroupResource, StatusError};
use keelson_objects::{meta, names};
use serde_json::{Value, json};

/// Fields that a client may send but never sets.
const SERVER_FIELDS: &[&str] = &[
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "selfLink",
];
/// Owners that one warning names.
const NAMED_OWNERS: usize = 10;
/// What survives an update from the stored object.
const KEPT_FIELDS: &[&str] = &[
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
];

/// Takes away what a client does not say of a new object.
pub(super) fn clear_new(object: &mut Value, request: &Request) -> Result<(), StatusError> {
    fill_namespace(object, request)?;
    let metadata = meta::metadata_mut(object);
    // A webhook may take the resourceVersion away. If none does, the create is refused.
    metadata
        .retain(|field, _| field == "resourceVersion" || !SERVER_FIELDS.contains(&field.as_str()));
    Ok(())
}

/// What the server says of a new object, whatever webhooks have said.
pub(super) fn fill_new(object: &mut Value, request: &Request, now: &str) {
    let metadata = meta::metadata_mut(object);
    metadata.retain(|field, _| !SERVER_FIELDS.contains(&field.as_str()));
    metadata.insert("uid".to_owned(), uuid::Uuid::new_v4().to_string().into());
    metadata.insert("creationTimestamp".to_owned(), now.into());
    if request.kind.generation {
        metadata.insert("generation".to_owned(), 1.into());
    }
}

/// Sets or checks the namespace against the path's. An object of the cluster's scope loses the one
/// that it names.
pub(super) fn fill_namespace(object: &mut Value, request: &Request) -> Result<(), StatusError> {
    if !request.kind.namespaced() {
        meta::metadata_mut(object).shift_remove("namespace");
        return Ok(());
    }
    match meta::namespace(object) {
        "" => {
            meta::metadata_mut(object)
                .insert("namespace".to_owned(), request.namespace.as_str().into());
            Ok(())
        }
        given if given == request.namespace => Ok(()),
        _ => Err(StatusError::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        )),
    }
}

/// Takes out the trace context, which is the server's to set, and owner references that stand
/// twice. Returns a warning of those.
pub(super) fn tidy(object: &mut Value, request: &Request) -> Option<String> {
    if request.kind.traced {
        meta::remove_annotation(object, meta::TRACEPARENT);
    }
    let owners = object
        .get_mut("metadata")?
        .get_mut("ownerReferences")?
        .as_array_mut()
        .filter(|all| all.len() > 1)?;
    let (mut seen, mut twice) = (HashSet::new(), Vec::new());
    owners.retain(|owner| {
        let is_new = seen.insert(owner.clone());
        if !is_new && twice.len() < NAMED_OWNERS {
            twice.push(owner["uid"].as_str().unwrap_or_default().to_owned());
        }
        is_new
    });
    (!twice.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; API server dedups owner references in 1.20+, and may \
             reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            twice.join(", ")
        )
    })
}

/// Makes a name of generateName where there is none. True if it did.
pub(super) fn generate_name(object: &mut Value) -> bool {
    if !meta::name(object).is_empty() || meta::generate_name(object).is_empty() {
        return false;
    }
    let name = names::generate(meta::generate_name(object));
    let metadata = meta::metadata_mut(object);
    metadata.insert("name".to_owned(), name.into());
    true
}

/// Restores what an update cannot change.
pub(super) fn keep_from_old(object: &mut Value, old: &Value) {
    let metadata = meta::metadata_mut(object);
    for field in KEPT_FIELDS {
        match old["metadata"].get(*field) {
            Some(value) if metadata.get(*field) == Some(value) => {}
            Some(value) => drop(metadata.insert((*field).to_owned(), value.clone())),
            None => drop(metadata.shift_remove(*field)),
        }
    }
    metadata.shift_remove("selfLink");
    keelson_host_claims::record::keep(object, old);
}

/// Counts a change outside metadata, and outside a status that has an endpoint of its own.
pub(super) fn count_generation(object: &mut Value, old: &Value, has_status: bool) {
    let counts = |name: &str| match name {
        "metadata" | "kind" | "apiVersion" => false,
        "status" => !has_status,
        _ => true,
    };
    let names = [&*object, old]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|members| members.keys());
    if names
        .filter(|name| counts(name))
        .all(|name| object[name] == old[name])
    {
        return;
    }
    meta::set_generation(object, meta::generation(old) + 1);
}

/// The object is asked to go: since `now` it has `grace` seconds.
pub(super) fn mark_deleting(object: &mut Value, deletion_timestamp: &str, grace: i64) {
    let generation = meta::generation(object);
    let metadata = meta::metadata_mut(object);
    metadata.insert("deletionTimestamp".to_owned(), deletion_timestamp.into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), json!(grace));
    if generation > 0 {
        metadata.insert("generation".to_owned(), json!(generation + 1));
    }
}

/// uid and resourceVersion that a delete or an update insists on.
pub(super) fn check_preconditions(
    object: &Value,
    uid: Option<&str>,
    resource_version: Option<&str>,
    resource: &GroupResource<'_>,
    name: &str,
) -> Result<(), StatusError> {
    let own = meta::uid(object);
    if let Some(uid) = uid.filter(|uid| *uid != own) {
        let why =
            format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {own}");
        return Err(StatusError::conflict(resource, name, why));
    }
    let own = meta::resource_version(object);
    if let Some(version) = resource_version.filter(|version| *version != own) {
        let why = format!(
            "Precondition failed: ResourceVersion in precondition: {version}, ResourceVersion in object meta: {own}"
        );
        return Err(StatusError::conflict(resource, name, why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_counts_changes_of_what_is_wanted() {
        let old =
            json!({"metadata": {"generation": 3}, "spec": {"replicas": 1}, "status": {"a": 1}});
        let table = [
            (
                json!({"metadata": {"generation": 3, "labels": {"a": "b"}}, "spec": {"replicas": 1}}),
                3,
            ),
            (
                json!({"metadata": {"generation": 3}, "spec": {"replicas": 1}, "status": {"a": 2}}),
                3,
            ),
            (
                json!({"metadata": {"generation": 3}, "spec": {"replicas": 2}}),
                4,
            ),
            (
                json!({"metadata": {"generation": 3}, "spec": {"replicas": 1}, "other": 1}),
                4,
            ),
        ];
        for (mut object, expected) in table {
            count_generation(&mut object, &old, true);
            assert_eq!(meta::generation(&object), expected, "{object}");
        }
    }

    #[test]
    fn preconditions_name_what_differs() {
        let object = json!({"metadata": {"uid": "a", "resourceVersion": "5"}});
        let pods = GroupResource::new("", "pods");
        assert!(check_preconditions(&object, Some("a"), Some("5"), &pods, "x").is_ok());
        let error = check_preconditions(&object, Some("b"), None, &pods, "x").unwrap_err();
        assert_eq!(
            error.to_string(),
            "Operation cannot be fulfilled on pods \"x\": Precondition failed: UID in precondition: b, UID in object meta: a"
        );
        assert_eq!(
            check_preconditions(&object, None, Some("6"), &pods, "x")
                .unwrap_err()
                .code(),
            409
        );
    }
}
