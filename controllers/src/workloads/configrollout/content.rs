//! ConfigMaps and Secrets as far as a rollout depends on them: whether they say what they said
//! before.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, PodSpec, Secret};
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Cached, ObjectKey, Resource};
use serde::Deserialize;

use crate::framework::Context;
use crate::workloads::template::Fnv64;

/// An object, of which only the hash of its data is kept: there may be many, and large ones.
#[derive(Clone, Debug, Deserialize, PartialEq)]
#[serde(from = "Wire")]
pub struct Content {
    key: ObjectKey,
    uid: Box<str>,
    resource_version: Box<str>,
    pub hash: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Wire {
    metadata: Metadata,
    data: Option<BTreeMap<String, String>>,
    binary_data: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    #[serde(default)]
    namespace: String,
    name: String,
    #[serde(default)]
    uid: Box<str>,
    #[serde(default)]
    resource_version: Box<str>,
}

impl From<Wire> for Content {
    fn from(
        Wire {
            metadata,
            data,
            binary_data,
        }: Wire,
    ) -> Self {
        let mut hash = Fnv64::default();
        for (key, value) in data.iter().flatten().chain(binary_data.iter().flatten()) {
            // No text holds a zero byte before its end is told.
            hash.add(key.as_bytes())
                .add(&[0])
                .add(value.as_bytes())
                .add(&[0]);
        }
        Self {
            key: ObjectKey::new(&metadata.namespace, &metadata.name),
            uid: metadata.uid,
            resource_version: metadata.resource_version,
            hash: hash.value(),
        }
    }
}

impl Cached for Content {
    fn key(&self) -> ObjectKey {
        self.key.clone()
    }

    fn uid(&self) -> &str {
        &self.uid
    }

    fn resource_version(&self) -> &str {
        &self.resource_version
    }
}

/// Which of the two an object is.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Kind {
    ConfigMap,
    Secret,
}

/// All ConfigMaps and Secrets.
pub struct Contents {
    pub config_maps: Informer<Content>,
    pub secrets: Informer<Content>,
}

impl Contents {
    pub async fn follow(context: &Context) -> Contents {
        let start = |resource: Resource| {
            Informer::start_on(
                context.client.resource(&resource, ""),
                InformerOptions::default(),
                &context.shutdown,
            )
        };
        let contents = Contents {
            config_maps: start(Resource::of::<ConfigMap>()),
            secrets: start(Resource::of::<Secret>()),
        };
        contents.config_maps.synced().await;
        contents.secrets.synced().await;
        contents
    }

    /// What is used as it is now, by kind and name. What is not there is left out, unless
    /// containers run without it.
    pub fn state(&self, namespace: &str, used: &Used<'_>) -> State {
        let mut state = State::new();
        for ((kind, name), is_optional) in used {
            let (informer, kind) = match kind {
                Kind::ConfigMap => (&self.config_maps, "configmap"),
                Kind::Secret => (&self.secrets, "secret"),
            };
            let hash = match informer.get(namespace, name) {
                Some(content) => format!("{:016x}", content.hash),
                None if *is_optional => String::new(),
                None => continue,
            };
            state.insert(format!("{kind}/{name}"), hash);
        }
        state
    }
}

/// The hash of each object that is used.
pub type State = BTreeMap<String, String>;

/// What the containers of a pod read, as variables or as files, and whether they can do without.
pub type Used<'s> = BTreeMap<(Kind, &'s str), bool>;

pub fn used(spec: &PodSpec) -> Used<'_> {
    let mut used = Used::new();
    let mut note = |kind, name, optional: Option<bool>| {
        let is_optional = used.entry((kind, name)).or_insert(true);
        *is_optional &= optional == Some(true);
    };
    for container in spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten())
    {
        for source in container.env_from.iter().flatten() {
            source
                .config_map_ref
                .iter()
                .for_each(|one| note(Kind::ConfigMap, &one.name, one.optional));
            source
                .secret_ref
                .iter()
                .for_each(|one| note(Kind::Secret, &one.name, one.optional));
        }
        for source in container
            .env
            .iter()
            .flatten()
            .filter_map(|variable| variable.value_from.as_ref())
        {
            source
                .config_map_key_ref
                .iter()
                .for_each(|one| note(Kind::ConfigMap, &one.name, one.optional));
            source
                .secret_key_ref
                .iter()
                .for_each(|one| note(Kind::Secret, &one.name, one.optional));
        }
    }
    for volume in spec.volumes.iter().flatten() {
        volume
            .config_map
            .iter()
            .for_each(|one| note(Kind::ConfigMap, &one.name, one.optional));
        let secret = volume.secret.iter();
        secret.for_each(|one| {
            note(
                Kind::Secret,
                one.secret_name.as_deref().unwrap_or_default(),
                one.optional,
            )
        });
        for source in volume
            .projected
            .iter()
            .flat_map(|projected| projected.sources.iter().flatten())
        {
            source
                .config_map
                .iter()
                .for_each(|one| note(Kind::ConfigMap, &one.name, one.optional));
            source
                .secret
                .iter()
                .for_each(|one| note(Kind::Secret, &one.name, one.optional));
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_the_data_counts() {
        let hash = |object: Value| {
            serde_json::from_value::<Content>(object)
                .expect("an object")
                .hash
        };
        let plain = json!({"metadata": {"name": "a", "namespace": "n", "resourceVersion": "1"}, "data": {"k": "v", "l": ""}});
        let mut labelled = plain.clone();
        labelled["metadata"] = json!({"name": "a", "resourceVersion": "2", "labels": {"x": "y"}});
        assert_eq!(hash(plain.clone()), hash(labelled));
        for data in [
            json!({"k": "w", "l": ""}),
            json!({"k": "v"}),
            json!({"k": "vl"}),
            Value::Null,
        ] {
            let mut other = plain.clone();
            other["data"] = data;
            assert_ne!(hash(plain.clone()), hash(other.clone()), "{other}");
        }
    }

    #[test]
    fn every_way_to_use_something_is_seen() {
        let spec: PodSpec = serde_json::from_value(json!({
            "initContainers": [{"name": "i", "envFrom": [{"configMapRef": {"name": "a"}}, {"secretRef": {"name": "b"}}]}],
            "containers": [{"name": "c", "env": [
                {"name": "X", "valueFrom": {"configMapKeyRef": {"name": "c", "key": "k"}}},
                {"name": "Y", "valueFrom": {"secretKeyRef": {"name": "d", "key": "k", "optional": true}}},
                {"name": "Z", "value": "v"},
            ]}],
            "volumes": [
                {"name": "1", "configMap": {"name": "e"}}, {"name": "2", "secret": {"secretName": "f"}},
                {"name": "3", "projected": {"sources": [{"configMap": {"name": "g"}}, {"secret": {"name": "h"}}]}},
                {"name": "4", "emptyDir": {}},
            ],
        }))
        .expect("a spec");
        let names = |kind| {
            used(&spec)
                .keys()
                .filter(|one| one.0 == kind)
                .map(|one| one.1)
                .collect::<String>()
        };
        assert_eq!(
            (
                names(Kind::ConfigMap).as_str(),
                names(Kind::Secret).as_str()
            ),
            ("aceg", "bdfh")
        );
        assert_eq!(
            used(&spec)
                .iter()
                .filter(|one| *one.1)
                .map(|one| one.0.1)
                .collect::<Vec<_>>(),
            ["d"]
        );
    }
}
