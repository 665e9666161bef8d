//! Maintains `metadata.managedFields`, the record of which manager set each field, through every
//! write.

use apiserver_cluster::request::Request;
use apiserver_registry::user::User;
use apiserver_registry::{Kind, Registry, Verb};
use apiserver_schema::managed_fields;
use apiserver_schema::managed_fields::{Entries, Identity, Operation};
use apiserver_validation::{Errors, Path};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_objects::value::equal;
use serde_json::{Value, json};

use super::codec;
use super::versions::Spoken;

/// The longest name of a manager; that of a program, which is ASCII in a header, is cut.
const MANAGER: usize = 128;

/// Returns the field manager of a write: the one that the request names, or else the client in its
/// User-Agent.
pub(super) fn identity(request: &Request, operation: Operation) -> Identity {
    let program = request.user_agent.split('/').next().unwrap_or_default();
    let manager = match request.options.field_manager.as_str() {
        "" if program.is_empty() => component(&request.user).to_owned(),
        "" => program
            .chars()
            .filter(|letter| !letter.is_control())
            .take(MANAGER)
            .collect(),
        named => named.to_owned(),
    };
    let api_version = request
        .options
        .translated_from
        .clone()
        .unwrap_or_else(|| request.kind.api_version());
    Identity {
        manager,
        operation,
        api_version,
        subresource: request.subresource.clone(),
    }
}

/// The cluster's own components name no user agent. Tools know them by upstream's names.
fn component(user: &User) -> &'static str {
    match user.name.as_str() {
        "system:kube-controller-manager" => "kube-controller-manager",
        "system:kube-scheduler" => "kube-scheduler",
        _ if user.node().is_some() => "kubelet",
        _ => "unknown",
    }
}

/// Validates `fieldManager` and `force`.
pub(super) fn check_options(request: &Request) -> Result<(), StatusError> {
    let kind = match request.verb {
        Verb::Create => "CreateOptions",
        Verb::Update => "UpdateOptions",
        Verb::Patch => "PatchOptions",
        _ => return Ok(()),
    };
    let (manager, path) = (
        request.options.field_manager.as_str(),
        Path::root("fieldManager"),
    );
    let mut errors = Errors::new();
    if request.is_apply() && manager.is_empty() {
        errors.required(&path, "is required for apply patch");
    }
    if request.verb == Verb::Patch && request.options.force && !request.is_apply() {
        errors.forbidden(
            &Path::root("force"),
            "may not be specified for non-apply patch",
        );
    }
    if manager.len() > MANAGER {
        errors.too_long(&path, MANAGER);
    } else if let Some((at, letter)) = manager
        .char_indices()
        .find(|(_, letter)| letter.is_control())
    {
        errors.invalid(
            &path,
            manager,
            format!(
                "invalid character U+{:04X} (at position {at})",
                u32::from(letter)
            ),
        );
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(StatusError::invalid(
            "meta.k8s.io",
            kind,
            "",
            &errors.into_vec(),
        ))
    }
}

/// Takes the list out of an object, which is then compared without it.
pub(super) fn take(object: &mut Value) -> Value {
    let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
    metadata
        .and_then(|metadata| metadata.shift_remove("managedFields"))
        .unwrap_or_default()
}

pub(super) fn managed_fields(object: &mut Value) -> Option<&mut Value> {
    object.get_mut("metadata")?.get_mut("managedFields")
}

pub(super) fn put(object: &mut Value, entries: Option<Value>) {
    if let Some(entries) = entries {
        meta::metadata_mut(object).insert("managedFields".to_owned(), entries);
    }
}

/// Gives the fields in which `object` differs from `live` (None: it is new) to who writes. `given`
/// is the list that the client sent: it may change who owns what, but not by leaving the list out.
pub(super) async fn record(
    registry: &Registry,
    request: &Request,
    live: Option<&Value>,
    given: Value,
    object: &mut Value,
    now: &str,
) {
    if request.is_apply() {
        // The merge has worked it out.
        return put(object, Some(given).filter(|given| !given.is_null()));
    }
    let kept = live.map_or(&Value::Null, |live| &live["metadata"]["managedFields"]);
    let (none, who) = (json!({}), identity(request, Operation::Update));
    let spoken = Spoken::of(registry, request);
    let (live, new) = (spoken.shown(live.unwrap_or(&none)), spoken.shown(object));
    let (counts, is_kept) = (request.subresource.is_empty(), equal(&given, kept));
    let mut entries = match (counts && !is_kept).then(|| Entries::decode(&given)) {
        Some(_) if managed_fields::is_reset(&given) => Entries::default(),
        Some(Ok(entries)) if !entries.is_empty() => entries,
        _ => {
            let stored = if is_kept { given } else { kept.clone() };
            Entries::decode_for_update(stored, &live, &new, &who.api_version).unwrap_or_default()
        }
    };
    match managed_fields::update(&spoken, &live, &new, &mut entries, &who, now).await {
        Ok(()) => put(object, entries.encode()),
        // What cannot be compared is refused by validation, if it is wrong at all. A conversion
        // that fails holds up no update.
        Err(_) => put(object, Some(kept.clone()).filter(|kept| !kept.is_null())),
    }
}

/// An apply that changes nothing but when it was made changes nothing.
pub(super) fn settle(kind: &Kind, object: &mut Value, old: &Value) {
    fn untimed(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
        let entries = object["metadata"]["managedFields"]
            .as_array()
            .into_iter()
            .flatten();
        entries
            .filter_map(Value::as_object)
            .flatten()
            .filter(|(name, _)| *name != "time")
    }
    let differs = |field| object["metadata"].get(field) != old["metadata"].get(field);
    if differs("generation") || differs("labels") || !untimed(object).eq(untimed(old)) {
        return;
    }
    let new = take(object);
    put(object, old["metadata"].get("managedFields").cloned());
    if !codec::is_unchanged(kind, object, old) {
        take(object);
        put(object, Some(new).filter(|new| !new.is_null()));
    }
}
