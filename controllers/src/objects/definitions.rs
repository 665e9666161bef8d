//! Which custom resources the cluster has.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::Resource;
use keelson_routing::cached;
use keelson_routing::meta::{Meta, items, text};
use serde::Deserialize;
use serde_json::Value;

cached!(Definition);

/// A CustomResourceDefinition.
#[derive(Deserialize)]
#[serde(from = "Object")]
pub struct Definition {
    meta: Meta,
    group: String,
    served: Option<(String, String)>,
}

impl Definition {
    pub fn resource() -> Resource {
        Resource::new("apiextensions.k8s.io", "v1", "customresourcedefinitions")
    }

    /// Returns its resource and the version to read, if it is established and of this group.
    pub fn served_in(&self, group: &str) -> Option<(String, String)> {
        self.served
            .as_ref()
            .filter(|_| self.group == group)
            .cloned()
    }
}

/// It has no field for the schemas, which are large.
#[derive(Deserialize)]
struct Object {
    #[serde(deserialize_with = "keelson_client::slim_metadata")]
    metadata: ObjectMeta,
    spec: Spec,
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
struct Spec {
    group: String,
    names: Value,
    versions: Vec<Version>,
}

#[derive(Deserialize)]
struct Version {
    name: String,
    #[serde(default)]
    served: bool,
}

impl From<Object> for Definition {
    fn from(
        Object {
            metadata,
            spec,
            status,
        }: Object,
    ) -> Definition {
        let is_established =
            |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
        let counts = items(&status["conditions"]).iter().any(is_established);
        let served = spec
            .versions
            .iter()
            .filter(|version| counts && version.served)
            .map(|version| version.name.as_str());
        let version = served.max_by_key(|name| (*name == "v1", *name));
        let served =
            version.map(|version| (text(&spec.names["plural"]).to_owned(), version.to_owned()));
        Definition {
            meta: Meta::from(&metadata),
            group: spec.group,
            served,
        }
    }
}
