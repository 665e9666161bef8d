//! What the client asks of the types that it carries.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    ManagedFieldsEntry, ObjectMeta, OwnerReference, Time,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::ObjectKey;

/// Returns the value of an annotation. `keelson_objects::meta::annotation` does the same for an
/// object in JSON.
pub fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// A Kubernetes object of a type known at compile time.
pub trait Object:
    k8s_openapi::Resource
    + k8s_openapi::Metadata<Ty = ObjectMeta>
    + Serialize
    + DeserializeOwned
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<K> Object for K where
    K: k8s_openapi::Resource
        + k8s_openapi::Metadata<Ty = ObjectMeta>
        + Serialize
        + DeserializeOwned
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// A resource: where the API serves a kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource {
    pub group: String,
    pub version: String,
    /// The plural: `pods`.
    pub resource: String,
}

impl Resource {
    pub fn new(group: &str, version: &str, resource: &str) -> Resource {
        Resource {
            group: group.to_owned(),
            version: version.to_owned(),
            resource: resource.to_owned(),
        }
    }

    pub fn of<K: k8s_openapi::Resource>() -> Resource {
        Resource::new(K::GROUP, K::VERSION, K::URL_PATH_SEGMENT)
    }
}

/// What a cache can hold.
pub trait Cached: DeserializeOwned + Send + Sync + 'static {
    /// Names the view that an informer asks the API server for, which leaves out what this type
    /// does not read. A server that does not know the view sends every event with its whole object.
    const WATCH_VIEW: &'static str = "no-managed-fields";

    fn key(&self) -> ObjectKey;

    fn uid(&self) -> &str;

    fn resource_version(&self) -> &str;

    /// Drops what no cache needs, before the object is kept.
    fn slim(&mut self) {}
}

impl<K: Object> Cached for K {
    fn key(&self) -> ObjectKey {
        key_of(self.metadata())
    }

    fn uid(&self) -> &str {
        self.metadata().uid.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.metadata()
            .resource_version
            .as_deref()
            .unwrap_or_default()
    }

    fn slim(&mut self) {
        self.metadata_mut().managed_fields = None;
    }
}

/// Reads metadata and passes over its managed fields, which take longer to build than the rest of a
/// pod.
pub fn slim_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    #[derive(Deserialize)]
    #[serde(remote = "ObjectMeta", rename_all = "camelCase")]
    struct Slim {
        annotations: Option<BTreeMap<String, String>>,
        creation_timestamp: Option<Time>,
        deletion_grace_period_seconds: Option<i64>,
        deletion_timestamp: Option<Time>,
        finalizers: Option<Vec<String>>,
        generate_name: Option<String>,
        generation: Option<i64>,
        labels: Option<BTreeMap<String, String>>,
        #[serde(skip)]
        managed_fields: Option<Vec<ManagedFieldsEntry>>,
        name: Option<String>,
        namespace: Option<String>,
        owner_references: Option<Vec<OwnerReference>>,
        resource_version: Option<String>,
        self_link: Option<String>,
        uid: Option<String>,
    }
    Slim::deserialize(deserializer)
}

/// Whether one resource version of a kind is later than another: they are decimal numbers
/// (KEP-5504). None is earlier than any.
pub fn is_later(version: &str, than: &str) -> bool {
    (version.len(), version) > (than.len(), than)
}

/// The key of the object that this is the metadata of.
pub fn key_of(metadata: &ObjectMeta) -> ObjectKey {
    ObjectKey::new(
        metadata.namespace.as_deref().unwrap_or_default(),
        metadata.name.as_deref().unwrap_or_default(),
    )
}

/// Reads metadata without its labels, annotations and managed fields, which may be most of a large
/// object.
fn bare_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    #[derive(Deserialize)]
    #[serde(remote = "ObjectMeta", rename_all = "camelCase")]
    struct Bare {
        #[serde(skip)]
        annotations: Option<BTreeMap<String, String>>,
        creation_timestamp: Option<Time>,
        deletion_grace_period_seconds: Option<i64>,
        deletion_timestamp: Option<Time>,
        finalizers: Option<Vec<String>>,
        generate_name: Option<String>,
        generation: Option<i64>,
        #[serde(skip)]
        labels: Option<BTreeMap<String, String>>,
        #[serde(skip)]
        managed_fields: Option<Vec<ManagedFieldsEntry>>,
        name: Option<String>,
        namespace: Option<String>,
        owner_references: Option<Vec<OwnerReference>>,
        resource_version: Option<String>,
        self_link: Option<String>,
        uid: Option<String>,
    }
    Bare::deserialize(deserializer)
}

/// An object of any kind, of which only the metadata is kept, without labels, annotations and
/// managed fields. Controllers that act on all kinds alike hold many of these at once.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartialObject {
    #[serde(default)]
    pub api_version: String,
    #[serde(default)]
    pub kind: String,
    #[serde(default, deserialize_with = "bare_metadata")]
    pub metadata: ObjectMeta,
}

/// A reference to an object, as events carry it.
pub fn reference<K: Object>(object: &K) -> ObjectReference {
    let meta = object.metadata();
    ObjectReference {
        api_version: Some(K::API_VERSION.to_owned()),
        kind: Some(K::KIND.to_owned()),
        name: meta.name.clone(),
        namespace: meta.namespace.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}
