//! The objects in the store, as the checks and the simulated nodes read them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

pub const NAMESPACE: &str = "default";

/// The objects, keyed by kind, namespace and name.
#[derive(Default)]
pub struct Objects(BTreeMap<String, BTreeMap<(String, String), Arc<Value>>>);

impl Objects {
    pub fn insert(&mut self, object: &Arc<Value>) {
        self.0
            .entry(object.kind().to_owned())
            .or_default()
            .insert(key(object), object.clone());
    }

    pub fn remove(&mut self, object: &Value) {
        self.0
            .get_mut(object.kind())
            .map(|of_kind| of_kind.remove(&key(object)));
    }

    pub fn all(&self, kind: &str) -> impl Iterator<Item = &Arc<Value>> + use<'_> {
        self.0.get(kind).into_iter().flat_map(BTreeMap::values)
    }

    /// Finds an object by name in any namespace. The scenarios use no name twice.
    pub fn named(&self, kind: &str, name: &str) -> Option<&Arc<Value>> {
        self.all(kind).find(|object| object.name() == name)
    }

    pub fn with_uid(&self, kind: &str, uid: &str) -> Option<&Arc<Value>> {
        self.all(kind).find(|object| object.uid() == uid)
    }

    pub fn pods_of<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a Arc<Value>> {
        self.all("Pod").filter(move |pod| pod.label("app") == app)
    }
}

fn key(object: &Value) -> (String, String) {
    (object.namespace().to_owned(), object.name().to_owned())
}

/// What is missing reads as empty, or as zero.
pub trait Object {
    /// `path` is like `status.phase`.
    fn at(&self, path: &str) -> &Value;

    fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    fn number(&self, path: &str) -> usize {
        self.at(path).as_u64().unwrap_or_default() as usize
    }

    fn items(&self, path: &str) -> &[Value] {
        self.at(path).as_array().map_or(&[], Vec::as_slice)
    }

    fn kind(&self) -> &str {
        self.text("kind")
    }

    fn name(&self) -> &str {
        self.text("metadata.name")
    }

    fn namespace(&self) -> &str {
        self.text("metadata.namespace")
    }

    fn uid(&self) -> &str {
        self.text("metadata.uid")
    }

    fn label(&self, name: &str) -> &str {
        self.at("metadata.labels")[name]
            .as_str()
            .unwrap_or_default()
    }

    fn owners(&self) -> &[Value] {
        self.items("metadata.ownerReferences")
    }

    fn is_terminating(&self) -> bool {
        !self.at("metadata.deletionTimestamp").is_null()
    }

    fn has_condition(&self, kind: &str) -> bool {
        self.items("status.conditions")
            .iter()
            .any(|one| one["type"] == kind && one["status"] == "True")
    }

    /// Returns true if this pod is ready and not terminating.
    fn is_serving(&self) -> bool {
        self.has_condition("Ready") && !self.is_terminating()
    }

    /// Returns the image of this pod's first container.
    fn image(&self) -> &str {
        self.at("spec.containers")[0].text("image")
    }
}

impl Object for Value {
    fn at(&self, path: &str) -> &Value {
        path.split('.').fold(self, |value, field| &value[field])
    }
}
