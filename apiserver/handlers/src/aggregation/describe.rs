//! What an extension API server serves: its discovery and OpenAPI documents, read and cut to the
//! version that it is registered for.

use std::collections::BTreeMap;

use apiserver_cluster::Cluster;
use apiserver_registry::Extension;
use apiserver_validation::fields::{Fields, FieldsMut};
use bytes::Bytes;
use keelson_objects::status::StatusError;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::ask::Question;
use super::remote::Remote;

/// What is known of a server that does not respond.
pub fn silent(remote: &Remote) -> Extension {
    Extension {
        group: remote.group.clone(),
        version: remote.version.clone(),
        group_priority: remote.group_priority,
        version_priority: remote.version_priority,
        ..Extension::default()
    }
}

pub async fn describe(cluster: &Cluster, remote: &Remote) -> Result<Extension, StatusError> {
    let root = remote.root();
    let [list, v2, v3] = [&*root, "/openapi/v2", "/openapi/v3"].map(Question::new);
    let (list, v2, v3) = tokio::join!(
        list.read(cluster, remote),
        v2.read(cluster, remote),
        v3.read(cluster, remote)
    );
    let list = ResourceList::deserialize(list?).map_err(StatusError::internal)?;
    // Many servers publish no schemas.
    let v3 = v3.unwrap_or_default();
    let address = v3.at(&["paths", &root[1..], "serverRelativeURL"]).as_str();
    Ok(Extension {
        is_current: true,
        resources: resources(remote, list.resources.unwrap_or_default()),
        openapi_v2: v2
            .map(|document| own_part(&document, &root))
            .unwrap_or_default(),
        openapi_v3: address.map(|address| {
            address
                .find('?')
                .map_or("", |start| &address[start..])
                .to_owned()
        }),
        ..silent(remote)
    })
}

/// Typed, since one value of a wrong type would make the discovery of all groups unreadable.
#[derive(Deserialize)]
struct ResourceList {
    resources: Option<Vec<Listed>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Listed {
    name: String,
    singular_name: String,
    namespaced: bool,
    group: Option<String>,
    version: Option<String>,
    kind: String,
    verbs: Option<Vec<String>>,
    short_names: Option<Vec<String>>,
    categories: Option<Vec<String>>,
}

/// Converts a resource list to aggregated discovery, where subresources are nested in their
/// resource. Metrics are subresources of resources that are not served.
fn resources(remote: &Remote, list: Vec<Listed>) -> Vec<Value> {
    let mut found: BTreeMap<String, Value> = BTreeMap::new();
    for listed in list {
        let (name, subresource) = listed.name.split_once('/').unwrap_or((&listed.name, ""));
        let scope = if listed.namespaced {
            "Namespaced"
        } else {
            "Cluster"
        };
        let bare = || json!({ "resource": name, "responseKind": {}, "scope": scope, "singularResource": "", "verbs": [] });
        let resource = found.entry(name.to_owned()).or_insert_with(bare);
        let (group, version) = (
            listed.group.as_ref().unwrap_or(&remote.group),
            listed.version.as_ref().unwrap_or(&remote.version),
        );
        let kind = json!({ "group": group, "version": version, "kind": listed.kind });
        let verbs = listed.verbs.unwrap_or_default();
        if subresource.is_empty() {
            resource.put("responseKind", kind);
            resource.put("singularResource", listed.singular_name);
            resource.put("verbs", verbs);
            resource.put("shortNames", listed.short_names);
            resource.put("categories", listed.categories);
            continue;
        }
        let subresource =
            json!({ "subresource": subresource, "responseKind": kind, "verbs": verbs });
        match &mut resource["subresources"] {
            Value::Array(others) => others.push(subresource),
            none => *none = json!([subresource]),
        }
    }
    found.into_values().collect()
}

/// The paths below the root, with the parameters that they refer to written out, and the
/// definitions that they need. Empty if one of these is missing: clients would refuse the whole
/// merged document.
fn own_part(document: &Value, root: &str) -> Bytes {
    let below = format!("{root}/");
    let mut paths = document.map("paths").cloned().unwrap_or_default();
    paths.retain(|path, _| path.starts_with(&below));
    let mut wanted = Vec::new();
    paths
        .values_mut()
        .for_each(|item| resolve(item, document.sub("parameters"), &mut wanted));
    let mut definitions = Map::new();
    while let Some(name) = wanted.pop() {
        if !definitions.contains_key(&name) {
            let Some(mut definition) = document.sub("definitions").get(&name).cloned() else {
                return Bytes::new();
            };
            resolve(&mut definition, &Value::Null, &mut wanted);
            definitions.insert(name, definition);
        }
    }
    json!({ "paths": paths, "definitions": definitions })
        .to_string()
        .into()
}

fn resolve(value: &mut Value, mut parameters: &Value, wanted: &mut Vec<String>) {
    if let Some(name) = value.text("$ref").strip_prefix("#/parameters/") {
        *value = parameters.sub(name).clone();
        // One that refers to itself would have no end.
        parameters = &Value::Null;
    }
    wanted.extend(
        value
            .text("$ref")
            .strip_prefix("#/definitions/")
            .map(str::to_owned),
    );
    match value {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| resolve(item, parameters, wanted)),
        Value::Object(members) => members
            .values_mut()
            .for_each(|member| resolve(member, parameters, wanted)),
        _ => {}
    }
}
