//! The scale of any object that has one, by its kind: also of kinds that nobody knew when this was
//! compiled.

use std::sync::Arc;

use keelson_client::{Api, Client};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::framework::dynamic::{self, ResourceType};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] keelson_client::Error),
    #[error("no matches for kind {kind:?} in group {group:?}")]
    UnknownKind { kind: String, group: String },
    #[error("{0} does not implement the scale subresource")]
    NotScalable(String),
}

/// autoscaling/v1 Scale. What is not read here is kept as it is.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Scale {
    pub metadata: Value,
    #[serde(default)]
    pub spec: ScaleSpec,
    #[serde(default)]
    pub status: ScaleStatus,
    #[serde(flatten)]
    rest: serde_json::Map<String, Value>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ScaleSpec {
    #[serde(default)]
    pub replicas: i32,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ScaleStatus {
    #[serde(default)]
    pub replicas: i32,
    /// As in a query.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub selector: String,
}

impl Scale {
    pub fn uid(&self) -> &str {
        self.metadata["uid"].as_str().unwrap_or_default()
    }
}

/// Which object is meant.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

pub struct Scales {
    client: Client,
    /// As they were served when one was looked for in vain.
    kinds: Mutex<Arc<Vec<ResourceType>>>,
}

impl Scales {
    pub fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            kinds: Mutex::default(),
        }
    }

    pub async fn get(&self, target: Target<'_>) -> Result<Scale, Error> {
        let kind = self.kind(target).await?;
        let scale = self
            .api(&kind, target)
            .get_subresource(target.name, "scale")
            .await;
        scale.map_err(|error| {
            // Either the object is not there, which has a name, or its kind has no scale.
            let details = error
                .status()
                .and_then(|error| error.status().details.as_ref());
            match error.is_not_found() && details.is_none_or(|details| details.name.is_empty()) {
                true => Error::NotScalable(kind.qualified_name()),
                false => error.into(),
            }
        })
    }

    /// Asks for the replicas of the scale, on the condition that the object is as it was.
    pub async fn set(&self, target: Target<'_>, scale: &Scale) -> Result<(), Error> {
        let kind = self.kind(target).await?;
        self.api(&kind, target)
            .update_subresource::<_, Value>(target.name, "scale", scale)
            .await?;
        Ok(())
    }

    fn api(&self, kind: &ResourceType, target: Target<'_>) -> Api<Value> {
        self.client.dynamic(&kind.to_client(), target.namespace)
    }

    async fn kind(&self, target: Target<'_>) -> Result<ResourceType, Error> {
        let group = target
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        let find = |kinds: &[ResourceType]| {
            kinds
                .iter()
                .find(|known| known.group == group && known.kind == target.kind)
                .cloned()
        };
        let known = self.kinds.lock().clone();
        if let Some(kind) = find(&known) {
            return Ok(kind);
        }
        let served = Arc::new(dynamic::discover(&self.client).await?);
        *self.kinds.lock() = served.clone();
        find(&served).ok_or_else(|| Error::UnknownKind {
            kind: target.kind.to_owned(),
            group: group.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_scale_keeps_what_is_not_read() {
        let value = json!({
            "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": {"uid": "u", "resourceVersion": "7"},
            "spec": {"replicas": 3}, "status": {"replicas": 2, "selector": "app=web"},
        });
        let mut scale: Scale = serde_json::from_value(value.clone()).expect("a scale");
        assert_eq!(
            (
                scale.uid(),
                scale.spec.replicas,
                scale.status.selector.as_str()
            ),
            ("u", 3, "app=web")
        );
        scale.spec.replicas = 5;
        let mut expected = value;
        expected["spec"]["replicas"] = 5.into();
        assert_eq!(serde_json::to_value(&scale).expect("a value"), expected);
    }
}
