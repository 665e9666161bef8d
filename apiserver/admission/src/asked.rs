//! AdmissionRequest: what webhooks and policies learn of a request.

use apiserver_pipeline::Attributes;
use apiserver_registry::Kind;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

/// Without `uid`, `object` and `oldObject`. `kind` is what the objects are shown as.
pub fn admission_request(attributes: &Attributes<'_>, kind: &Kind) -> Value {
    let subresource = attributes.subresource;
    let kind_of = |kind: &Kind| {
        let (group, version, name) = kind.shown_at(subresource);
        json!({ "group": group, "version": version, "kind": name })
    };
    let resource_of = |kind: &Kind| json!({ "group": kind.group, "version": kind.version, "resource": kind.resource });
    let user = attributes.user;
    let mut who = json!({ "username": user.name });
    if !user.uid.is_empty() {
        who["uid"] = user.uid.as_str().into();
    }
    if !user.groups.is_empty() {
        who["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        who["extra"] = json!(user.extra);
    }
    let mut request = json!({
        "kind": kind_of(kind),
        "resource": resource_of(kind),
        "requestKind": kind_of(attributes.kind),
        "requestResource": resource_of(attributes.kind),
        "operation": attributes.operation.name(),
        "userInfo": who,
        "dryRun": attributes.dry_run,
        "options": attributes.options(),
    });
    // A namespace is in itself.
    let is_namespace = attributes.kind.group.is_empty() && attributes.kind.resource == "namespaces";
    let namespace = if is_namespace {
        attributes.name
    } else {
        attributes.namespace
    };
    for (field, text) in [
        ("subResource", subresource),
        ("requestSubResource", subresource),
        ("name", attributes.name),
        ("namespace", namespace),
    ] {
        if !text.is_empty() {
            request[field] = text.into();
        }
    }
    request
}

/// What a subresource shows of one version of a resource, as another version has it. Null stays
/// null.
pub async fn converted(
    mut object: Value,
    from: &Kind,
    to: &Kind,
    subresource: &str,
) -> Result<Value, StatusError> {
    if object.is_object() && from.shown_at(subresource) != to.shown_at(subresource) {
        relabel(&mut object, from, subresource);
        object = match (to.converter(), from.translation, to.translation) {
            (Some(converter), ..) => converter.convert_one(object, &to.api_version()).await?,
            (_, Some(translation), _) => (translation.to_stored)(object),
            (_, _, Some(translation)) => (translation.from_stored)(object),
            _ => object,
        };
    }
    relabel(&mut object, to, subresource);
    Ok(object)
}

fn relabel(object: &mut Value, kind: &Kind, subresource: &str) {
    let (group, version, name) = kind.shown_at(subresource);
    if let Some(members) = object.as_object_mut() {
        members.insert(
            "apiVersion".to_owned(),
            meta::join_api_version(group, version).into(),
        );
        members.insert("kind".to_owned(), name.into());
    }
}
