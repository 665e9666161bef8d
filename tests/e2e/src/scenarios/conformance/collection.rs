//! The verbs of the API on the objects of one kind, and what is asked of their responses.

use std::io::Read;

use keelson_harness::{Api, Result, eventually};
use serde_json::Value;

use super::watch::{PROTOBUF, Watch};

const JSON: &str = "application/json";
pub const MERGE: &str = "application/merge-patch+json";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";
pub const OPERATIONS: &str = "application/json-patch+json";

/// A `target` is what follows the collection's path: `web`, `web/status`, `?labelSelector=app`.
#[derive(Clone)]
pub struct Collection {
    api: Api,
    pub version: String,
    pub kind: String,
    pub namespace: Option<String>,
    /// Objects are written and watched in protobuf, as Go's typed clients do it.
    pub in_protobuf: bool,
}

impl Collection {
    pub fn new(api: &Api, version: &str, kind: &str, namespace: Option<&str>) -> Self {
        let (version, kind, namespace) = (
            version.to_owned(),
            kind.to_owned(),
            namespace.map(str::to_owned),
        );
        Self {
            api: api.clone(),
            version,
            kind,
            namespace,
            in_protobuf: false,
        }
    }

    pub fn of_all_namespaces(&self) -> Self {
        let mut all = self.clone();
        all.namespace = None;
        all
    }

    pub fn plural(&self) -> String {
        match self.kind.to_lowercase() {
            kind if kind.ends_with("ss") => kind + "es",
            kind if kind.ends_with('s') => kind,
            kind => kind
                .strip_suffix('y')
                .map_or_else(|| format!("{kind}s"), |stem| format!("{stem}ies")),
        }
    }

    /// The path of the API's version.
    pub fn root(&self) -> String {
        format!(
            "/{}/{}",
            if self.version.contains('/') {
                "apis"
            } else {
                "api"
            },
            self.version
        )
    }

    pub fn path(&self, target: &str) -> String {
        let within = self
            .namespace
            .as_ref()
            .map(|name| format!("/namespaces/{name}"))
            .unwrap_or_default();
        let slash = if target.is_empty() || target.starts_with('?') {
            ""
        } else {
            "/"
        };
        format!("{}{within}/{}{slash}{target}", self.root(), self.plural())
    }

    /// `media` are those of the body and of the response. Any code is a response.
    fn send(
        &self,
        method: &str,
        target: &str,
        media: [&str; 2],
        body: &[u8],
    ) -> Result<(u16, Vec<u8>)> {
        let headers = [("Content-Type", media[0]), ("Accept", media[1])];
        let (mut response, mut rest) =
            self.api.begin(method, &self.path(target), &headers, body)?;
        rest.read_to_end(&mut response.body)?;
        Ok((response.code, response.body))
    }

    /// The object, or the Status of an error.
    fn attempt(&self, method: &str, target: &str, media: &str, body: &[u8]) -> Result<Value> {
        Ok(serde_json::from_slice(
            &self.send(method, target, [media, JSON], body)?.1,
        )?)
    }

    /// Posts or puts, and returns an error as a response. The tests cannot encode protobuf, so a
    /// dry run's response is the body.
    pub fn offer(&self, method: &str, target: &str, object: &Value) -> Result<Value> {
        let (body, target) = (
            self.typed(object.clone()).to_string(),
            format!("{target}?fieldValidation=Strict"),
        );
        if self.in_protobuf
            && let (..300, encoded) = self.send(
                method,
                &format!("{target}&dryRun=All"),
                [JSON, PROTOBUF],
                body.as_bytes(),
            )?
        {
            return self.attempt(method, &target, PROTOBUF, &encoded);
        }
        let response = self.attempt(method, &target, JSON, body.as_bytes())?;
        assert!(
            !self.in_protobuf || is_rejection(&response),
            "only the dry run was refused: {body}"
        );
        Ok(response)
    }

    pub fn typed(&self, mut object: Value) -> Value {
        object["apiVersion"] = self.version.as_str().into();
        object["kind"] = self.kind.as_str().into();
        object
    }

    pub fn create(&self, object: &Value) -> Result<Value> {
        accepted(self.offer("POST", "", object)?)
    }

    pub fn find(&self, target: &str) -> Result<Option<Value>> {
        let response = self.attempt("GET", target, JSON, &[])?;
        if response["reason"] == "NotFound" {
            Ok(None)
        } else {
            accepted(response).map(Some)
        }
    }

    pub fn get(&self, target: &str) -> Result<Value> {
        self.find(target)?
            .ok_or_else(|| format!("{} is not there", self.path(target)).into())
    }

    /// Lists the objects and returns their names, in the order of the list.
    pub fn names(&self, query: &str) -> Result<Vec<String>> {
        Ok(each(&self.get(query)?["items"])
            .map(|item| name_of(item).to_owned())
            .collect())
    }

    /// Reads, changes and writes, again after a conflict.
    pub fn update(&self, target: &str, change: impl Fn(&mut Value)) -> Result<Value> {
        accepted(eventually("an update without a conflict", || {
            let mut object = self.get(target)?;
            change(&mut object);
            let response = self.offer("PUT", target, &object)?;
            if response["reason"] == "Conflict" {
                Err(response.to_string().into())
            } else {
                Ok(response)
            }
        })?)
    }

    pub fn patch(&self, target: &str, media: &str, patch: &Value) -> Result<Value> {
        let forced = if media == APPLY {
            "&fieldManager=conformance&force=true"
        } else {
            ""
        };
        let target = format!("{target}?fieldValidation=Strict{forced}");
        accepted(self.attempt("PATCH", &target, media, patch.to_string().as_bytes())?)
    }

    pub fn delete(&self, target: &str) -> Result<Value> {
        accepted(self.attempt("DELETE", target, JSON, &[])?)
    }

    pub fn watch(&self, query: &str) -> Result<Watch> {
        Watch::open(&self.api, &self.path(query), self.in_protobuf)
    }

    /// A watch as an informer of Go has it: it has been sent what there is, which is nothing, and
    /// the bookmark that says so.
    pub fn inform(&self, query: &str) -> Result<Watch> {
        let initial =
            "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
        let mut watch = self.watch(&format!("{query}&{initial}"))?;
        let (change, object) = watch.event()?;
        assert_eq!(change, "BOOKMARK", "{object}");
        assert_eq!(
            object["metadata"]["annotations"]["k8s.io/initial-events-end"], "true",
            "{object}"
        );
        Ok(watch)
    }

    /// The first state of the object, from now on, that is as wanted.
    pub fn until(&self, name: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        self.watch(&format!("?fieldSelector=metadata.name={name}"))?
            .until(|_, object| is_wanted(object))
    }

    pub fn until_gone(&self, name: &str) -> Result<()> {
        eventually(&format!("{} is gone", self.path(name)), || {
            self.find(name)?
                .map_or(Ok(()), |object| Err(object.to_string().into()))
        })
    }
}

pub fn is_rejection(response: &Value) -> bool {
    response["status"] == "Failure"
}

fn accepted(response: Value) -> Result<Value> {
    if is_rejection(&response) {
        Err(response.to_string().into())
    } else {
        Ok(response)
    }
}

/// The items of a list; none of anything else.
pub fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// Clients compare resourceVersions as numbers, and take none with a leading zero.
pub fn version_of(object: &Value) -> Result<u64> {
    let text = object["metadata"]["resourceVersion"]
        .as_str()
        .filter(|text| !text.starts_with('0'));
    text.and_then(|text| text.parse().ok())
        .ok_or_else(|| format!("no valid resourceVersion: {object}").into())
}

pub fn condition<'o>(object: &'o Value, name: &str) -> Option<&'o Value> {
    each(&object["status"]["conditions"]).find(|condition| condition["type"] == name)
}

pub fn is_true(object: &Value, name: &str) -> bool {
    condition(object, name).is_some_and(|condition| condition["status"] == "True")
}

/// Whether all that is wanted is there. A map may have more, a list may not, and `null` stands for
/// nothing.
pub fn has(actual: &Value, wanted: &Value) -> bool {
    match (actual, wanted) {
        (Value::Object(_), Value::Object(wanted)) => {
            wanted.iter().all(|(key, wanted)| has(&actual[key], wanted))
        }
        (Value::Array(actual), Value::Array(wanted)) => {
            actual.len() == wanted.len()
                && actual
                    .iter()
                    .zip(wanted)
                    .all(|(actual, wanted)| has(actual, wanted))
        }
        _ => actual == wanted,
    }
}

#[track_caller]
pub fn assert_has(actual: &Value, wanted: &Value) {
    assert!(
        has(actual, wanted),
        "wanted {wanted}, but there is {actual}"
    );
}

/// Lays `change` over the object, map by map.
pub fn merge(object: &mut Value, change: &Value) {
    match change.as_object() {
        Some(entries) if object.is_object() => entries
            .iter()
            .for_each(|(key, value)| merge(&mut object[key], value)),
        _ => *object = change.clone(),
    }
}

pub fn merged(mut object: Value, change: Value) -> Value {
    merge(&mut object, &change);
    object
}
