//! Pods and ReplicaSets for the table tests of this module.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::objects::fixtures::{ago, object, readiness};
use crate::objects::slim::{ContainerStatus, PodSpec, PodStatus};
use crate::objects::{Pod, ownership};

/// A pod in the making.
#[derive(Clone, Debug, Default)]
pub struct Sketch(Pod);

impl Sketch {
    pub fn new(name: &str) -> Self {
        Self::default().label("app", "web").named(name).age(5000)
    }

    pub fn named(mut self, name: &str) -> Self {
        self.0.metadata.name = Some(name.to_owned());
        self.0.metadata.uid = Some(name.to_owned());
        self
    }

    pub fn age(mut self, seconds: i64) -> Self {
        self.0.metadata.creation_timestamp = Some(ago(seconds));
        self
    }

    pub fn leaving(mut self) -> Self {
        self.0.metadata.deletion_timestamp = Some(ago(0));
        self
    }

    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.0
            .metadata
            .labels
            .get_or_insert_default()
            .insert(key.to_owned(), value.to_owned());
        self
    }

    pub fn cost(mut self, cost: &str) -> Self {
        let annotations = self.0.metadata.annotations.get_or_insert_default();
        annotations.insert(
            "controller.kubernetes.io/pod-deletion-cost".to_owned(),
            cost.to_owned(),
        );
        self
    }

    pub fn node(mut self, node: &str) -> Self {
        self.0.spec = Some(PodSpec {
            node_name: Some(node.to_owned()),
            ..Default::default()
        });
        self
    }

    fn status(&mut self) -> &mut PodStatus {
        self.0.status.get_or_insert_default()
    }

    pub fn phase(mut self, phase: &str) -> Self {
        self.status().phase = Some(phase.to_owned());
        self
    }

    pub fn ready_for(mut self, seconds: i64) -> Self {
        self.status().conditions = Some(vec![object(readiness(true, Some(ago(seconds))))]);
        self
    }

    pub fn restarts(mut self, count: i32) -> Self {
        self.status().container_statuses = Some(vec![ContainerStatus {
            restart_count: count,
            ..Default::default()
        }]);
        self
    }

    pub fn pod(self) -> Arc<Pod> {
        Arc::new(self.0)
    }
}

pub fn replica_set(wanted: i32, min_ready_seconds: i32) -> ReplicaSet {
    let owner = ObjectMeta {
        name: Some("web".into()),
        uid: Some("web-uid".into()),
        ..Default::default()
    };
    object(json!({
        "metadata": {
            "name": "web-1", "namespace": "default", "uid": "set-uid", "generation": 3, "creationTimestamp": ago(0),
            "ownerReferences": [ownership::controller_reference(&owner, "apps/v1", "Deployment")],
        },
        "spec": {
            "replicas": wanted, "minReadySeconds": min_ready_seconds, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {}},
        },
    }))
}
