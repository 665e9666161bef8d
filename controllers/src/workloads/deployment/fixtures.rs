//! Deployments, ReplicaSets and templates for the table tests of this module.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::annotations;
use crate::objects::fixtures::{ago, object};
use crate::objects::ownership;
use crate::workloads::template;

pub fn labels() -> BTreeMap<String, String> {
    BTreeMap::from([("app".to_owned(), "web".to_owned())])
}

pub fn template(image: &str) -> PodTemplateSpec {
    object(
        json!({"metadata": {"labels": labels()}, "spec": {"containers": [{"name": "web", "image": image}]}}),
    )
}

pub fn deployment(replicas: i32, surge: IntOrString, unavailable: IntOrString) -> Deployment {
    object(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "web-uid", "generation": 1, "resourceVersion": "1"},
        "spec": {
            "replicas": replicas, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 10,
            "selector": {"matchLabels": labels()}, "template": template("nginx:2"),
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}},
        },
    }))
}

pub fn recreate(replicas: i32) -> Deployment {
    let mut deployment = deployment(replicas, IntOrString::Int(0), IntOrString::Int(0));
    deployment.spec.strategy = Some(object(json!({"type": "Recreate"})));
    deployment
}

/// A ReplicaSet of the Deployment: `age` seconds old, with `wanted` replicas of which all exist and
/// `available` are ready and available.
pub fn set(
    deployment: &Deployment,
    image: &str,
    revision: i64,
    age: i64,
    wanted: i32,
    available: i32,
) -> Arc<ReplicaSet> {
    let template = template(image);
    let mut set: ReplicaSet = object(json!({
        "metadata": {
            "name": format!("web-{}", template::hash(&template, None)), "namespace": "default",
            "uid": format!("set-{revision}"), "generation": 1, "resourceVersion": "1", "creationTimestamp": ago(age),
            "ownerReferences": [ownership::controller_reference(&deployment.metadata, "apps/v1", "Deployment")],
        },
        "spec": {"replicas": wanted, "template": template},
        "status": {"replicas": wanted, "readyReplicas": available, "availableReplicas": available, "observedGeneration": 1},
    }));
    annotations::sync(deployment, &mut set, revision);
    annotations::record_sizes(deployment, &mut set);
    Arc::new(set)
}
