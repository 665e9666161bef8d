//! Tables and single objects of every kind.
//!
//! The page names a resource, and the path is made here from the server's discovery. So no request
//! reaches a subresource or a watch, and no response is passed on unread: of a table only names,
//! labels and cells leave, and of a Secret no value.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;

use hyper::header::{ACCEPT, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use keelson_remote::{Remote, Resource};
use reqwest::Url;
use serde_json::{Value, json};

use crate::loopback::{self, Response};
use crate::volumes::{self, Claim};

/// An extension API server may have no tables.
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1,application/json";
const MAX_ROWS: usize = 5000;
/// A list of the past is not paged, and an extension API server may ignore the limit.
const MAX_BYTES: usize = 64 << 20;
const HIDDEN: &str = "(hidden)";

type Query = HashMap<String, String>;
type Failure = (StatusCode, String);

pub struct Objects<'a> {
    remote: &'a Remote,
    /// As last discovered: those that can be listed, each in its preferred version.
    resources: Mutex<Vec<Resource>>,
}

impl<'a> Objects<'a> {
    pub fn new(remote: &'a Remote) -> Objects<'a> {
        Objects {
            remote,
            resources: Mutex::default(),
        }
    }

    pub async fn kinds(&self) -> Response {
        let shown = |it: &Resource| json!({ "group": it.group, "resource": it.resource, "kind": it.kind, "isNamespaced": it.is_namespaced });
        respond(
            self.discover()
                .await
                .map(|resources| resources.iter().map(shown).collect()),
        )
    }

    /// Takes `group`, `resource`, `namespace`, `limit` and the time `at`.
    pub async fn table(&self, query: &str) -> Response {
        let query = parsed(query);
        let limit = field(&query, "limit")
            .parse()
            .unwrap_or(MAX_ROWS)
            .clamp(1, MAX_ROWS);
        let table = async {
            let path = path(&self.resource(&query).await?, &query, None)?;
            let mut table = reduced(
                &self.read(&format!("{path}?limit={limit}"), TABLE).await?,
                limit,
            );
            if ["group", "resource", "at"].map(|name| field(&query, name))
                == ["", "persistentvolumeclaims", ""]
            {
                let namespace = path
                    .strip_prefix("/api/v1/namespaces/")
                    .and_then(|rest| rest.split('/').next());
                add_volumes(
                    &mut table,
                    &volumes::claims(self.remote, namespace.unwrap_or_default())
                        .await
                        .map_err(bad_gateway)?,
                );
            }
            Ok(table)
        };
        respond(table.await)
    }

    /// Takes `group`, `resource`, `namespace`, `name` and the time `at`.
    pub async fn object(&self, query: &str) -> Response {
        let query = parsed(query);
        let object = async {
            let resource = self.resource(&query).await?;
            let path = path(&resource, &query, Some(field(&query, "name")))?;
            Ok(shown(
                &resource.kind,
                self.read(&path, "application/json").await?,
            ))
        };
        respond(object.await)
    }

    async fn discover(&self) -> Result<Vec<Resource>, Failure> {
        let mut resources = self.remote.resources().await.map_err(bad_gateway)?;
        let mut seen = HashSet::new();
        resources
            .retain(|it| it.can_be_listed && seen.insert((it.group.clone(), it.resource.clone())));
        self.resources
            .lock()
            .expect("nothing panics under the lock")
            .clone_from(&resources);
        Ok(resources)
    }

    async fn resource(&self, query: &Query) -> Result<Resource, Failure> {
        let (group, resource) = (field(query, "group"), field(query, "resource"));
        let find = |all: &[Resource]| {
            all.iter()
                .find(|it| it.group == group && it.resource == resource)
                .cloned()
        };
        let known = find(
            &self
                .resources
                .lock()
                .expect("nothing panics under the lock"),
        );
        match known {
            Some(known) => Ok(known),
            None => find(&self.discover().await?).ok_or_else(|| {
                (
                    StatusCode::NOT_FOUND,
                    format!("the cluster has no resource {resource:?} to list"),
                )
            }),
        }
    }

    async fn read(&self, path: &str, accept: &'static str) -> Result<Value, Failure> {
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
        let mut response = self
            .remote
            .send(Method::GET, path, headers, Vec::new())
            .await
            .map_err(bad_gateway)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(bad_gateway)? {
            if body.len() + chunk.len() > MAX_BYTES {
                return Err(bad_gateway(
                    "the response is too large for the page: choose a namespace",
                ));
            }
            body.extend_from_slice(&chunk);
        }
        let (code, document) = (response.status(), serde_json::from_slice::<Value>(&body));
        if code.is_success() {
            return document.map_err(bad_gateway);
        }
        Err((
            code,
            document.unwrap_or_default()["message"]
                .as_str()
                .map_or_else(|| code.to_string(), str::to_owned),
        ))
    }
}

/// Puts the columns of `keelson volumes` before those of a table of claims.
fn add_volumes(table: &mut Value, claims: &[Claim]) {
    let prepend = |list: &mut Value, cells: [String; 4]| {
        *list = cells
            .map(Value::from)
            .into_iter()
            .chain(list.as_array().cloned().unwrap_or_default())
            .collect();
    };
    let claims: HashMap<_, _> = claims
        .iter()
        .map(|it| ([Some(&*it.namespace), Some(&*it.name)], it))
        .collect();
    prepend(&mut table["columns"], Claim::COLUMNS.map(str::to_owned));
    for row in table["rows"].as_array_mut().into_iter().flatten() {
        let cells = claims
            .get(&[row["namespace"].as_str(), row["name"].as_str()])
            .map(|claim| claim.cells());
        prepend(&mut row["cells"], cells.unwrap_or_default());
    }
}

fn respond(result: Result<Value, Failure>) -> Response {
    match result {
        Ok(document) => loopback::whole(StatusCode::OK, "application/json", document.to_string()),
        Err((code, message)) => loopback::failure(code, message),
    }
}

fn bad_gateway(error: impl ToString) -> Failure {
    (StatusCode::BAD_GATEWAY, error.to_string())
}

fn server() -> Url {
    Url::parse("https://server").expect("a constant URL")
}

fn parsed(query: &str) -> Query {
    let mut url = server();
    url.set_query(Some(query));
    url.query_pairs().into_owned().collect()
}

fn field<'a>(query: &'a Query, name: &str) -> &'a str {
    query.get(name).map_or("", String::as_str)
}

fn path(resource: &Resource, query: &Query, name: Option<&str>) -> Result<String, Failure> {
    let (at, namespace) = (field(query, "at"), field(query, "namespace"));
    let mut segments = if at.is_empty() {
        Vec::new()
    } else {
        vec!["keelson", "v1", "at", at]
    };
    match resource.group.as_str() {
        "" => segments.extend(["api", &resource.version]),
        group => segments.extend(["apis", group, &resource.version]),
    }
    if resource.is_namespaced && (name.is_some() || !namespace.is_empty()) {
        segments.extend(["namespaces", namespace]);
    }
    segments.push(&resource.resource);
    segments.extend(name);
    // URL libraries drop control characters, and then resolve the dots that are left.
    let is_invalid = |it: &str| {
        matches!(it, "" | "." | "..") || it.contains(['/', '%']) || it.contains(char::is_control)
    };
    if let Some(invalid) = segments.iter().find(|it| is_invalid(it)) {
        return Err((
            StatusCode::BAD_REQUEST,
            format!("{invalid:?} is not a valid name"),
        ));
    }
    let mut url = server();
    url.path_segments_mut()
        .expect("a URL with a host")
        .extend(segments);
    Ok(url.path().to_owned())
}

/// The columns of `kubectl get`. A row's annotations stay behind, since one may repeat the values
/// of a Secret.
fn reduced(table: &Value, limit: usize) -> Value {
    let items = |field: &str| table[field].as_array().map_or(&[][..], Vec::as_slice);
    let is_shown =
        |column: &Value| column["priority"].as_i64().unwrap_or(0) == 0 && column["name"] != "Name";
    let columns: Vec<_> = items("columnDefinitions")
        .iter()
        .enumerate()
        .filter(|(_, it)| is_shown(it))
        .collect();
    let is_table = table["kind"] == "Table";
    let all = items(if is_table { "rows" } else { "items" });
    let row = |row: &Value| {
        let metadata = &(if is_table { &row["object"] } else { row })["metadata"];
        let cells: Vec<_> = columns
            .iter()
            .map(|(index, _)| &row["cells"][index])
            .collect();
        json!({ "namespace": metadata["namespace"].as_str().unwrap_or_default(), "name": metadata["name"],
                "labels": metadata["labels"], "revision": metadata["resourceVersion"], "cells": cells })
    };
    json!({
        "columns": columns.iter().map(|(_, column)| &column["name"]).collect::<Vec<_>>(),
        "rows": all.iter().take(limit).map(row).collect::<Vec<_>>(),
        "hasMore": all.len() > limit || table["metadata"]["continue"].as_str().is_some_and(|it| !it.is_empty()),
    })
}

/// Without managed fields, as kubectl shows it. A Secret keeps what the history shows of it: keys,
/// type and plain metadata.
fn shown(kind: &str, mut object: Value) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    if kind != "Secret" {
        return object;
    }
    let hide = |value: &mut Value| match value {
        Value::Object(values) => values.values_mut().for_each(|value| *value = HIDDEN.into()),
        other => *other = HIDDEN.into(),
    };
    for (name, value) in object.as_object_mut().into_iter().flatten() {
        match name.as_str() {
            "apiVersion" | "kind" | "type" | "immutable" => {}
            "metadata" => value.get_mut("annotations").into_iter().for_each(hide),
            _ => hide(value),
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> Value {
        let annotations = json!({ "kubectl.kubernetes.io/last-applied-configuration": "mark" });
        json!({ "kind": "Secret", "type": "Opaque", "data": { "password": "mark" }, "stringData": { "b": "mark" }, "new": ["mark"],
                "metadata": { "namespace": "shop", "name": "db", "annotations": annotations, "managedFields": ["mark"] } })
    }

    #[test]
    fn a_secret_keeps_its_keys_and_loses_its_values() {
        let shown = shown("Secret", secret());
        assert!(!shown.to_string().contains("mark"), "{shown}");
        assert_eq!(
            (&shown["data"], &shown["type"]),
            (&json!({ "password": HIDDEN }), &json!("Opaque"))
        );
        let other = json!({ "kind": "ConfigMap", "data": { "a": "b" } });
        assert_eq!(super::shown("ConfigMap", other.clone()), other);
    }

    #[test]
    fn a_table_keeps_names_and_cells() {
        let columns = json!([{ "name": "Name" }, { "name": "Wide", "priority": 1 }, { "name": "Type", "priority": 0 }]);
        let row = json!({ "cells": ["db", "wide", "Opaque"], "object": secret() });
        let table = json!({ "kind": "Table", "columnDefinitions": columns, "rows": [row, row] });
        let rows = |cells: Value| json!([{ "namespace": "shop", "name": "db", "labels": null, "revision": null, "cells": cells }]);
        assert_eq!(
            reduced(&table, 1),
            json!({ "columns": ["Type"], "rows": rows(json!(["Opaque"])), "hasMore": true })
        );
        let list = json!({ "kind": "SecretList", "items": [secret()] });
        assert_eq!(
            reduced(&list, 1),
            json!({ "columns": [], "rows": rows(json!([])), "hasMore": false })
        );
    }

    #[test]
    fn a_name_is_one_segment_of_the_path() {
        let mut pods = Resource::default();
        (pods.version, pods.resource, pods.is_namespaced) =
            ("v1".to_owned(), "pods".to_owned(), true);
        let of = |query: &str, name| path(&pods, &parsed(query), name).ok();
        assert_eq!(of("", None).unwrap(), "/api/v1/pods");
        assert_eq!(
            of("namespace=a&at=7", Some(r"b?watch=1#\c")).unwrap(),
            "/keelson/v1/at/7/api/v1/namespaces/a/pods/b%3Fwatch=1%23%5Cc"
        );
        for name in ["", "..", ".\t.", "b/exec", "b%2Fexec"] {
            assert_eq!(of("namespace=a", Some(name)), None, "{name}");
        }
        for query in ["", "namespace=a%2Fsecrets", "namespace=a&at=.."] {
            assert_eq!(of(query, Some("b")), None, "{query}");
        }
    }
}
