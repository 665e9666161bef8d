//! A Service and its pods, for the table tests of who serves Services.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use serde_json::json;

use crate::objects::Pod;
use crate::objects::fixtures::{object, readiness};

/// `web`, whose port 80 is what its pods call `http`.
pub fn service() -> Service {
    object(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "web-uid"},
        "spec": {
            "selector": {"app": "web"}, "clusterIP": "10.96.0.10", "ipFamilies": ["IPv4"],
            "ports": [{"port": 80, "targetPort": "http", "protocol": "TCP"}],
        },
    }))
}

/// A running pod on node `n1`.
pub fn pod(name: &str, port: i32, ready: bool) -> Arc<Pod> {
    let ip = format!("10.244.0.{}", name.len());
    Arc::new(object(json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"nodeName": "n1", "containers": [{"ports": [{"name": "http", "containerPort": port}]}]},
        "status": {"phase": "Running", "podIPs": [{"ip": ip}], "conditions": [readiness(ready, None)]},
    })))
}
