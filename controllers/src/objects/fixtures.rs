//! Objects and times for the tests of all planners.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

/// As a manifest has it.
pub fn object<K: serde::de::DeserializeOwned>(manifest: Value) -> K {
    serde_json::from_value(manifest).expect("a valid object")
}

pub fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time within range")
}

pub fn now() -> Timestamp {
    at(1_700_000_000)
}

pub fn ago(seconds: i64) -> Time {
    Time(at(now().as_second() - seconds))
}

/// The condition `Ready` of a pod or a node.
pub fn readiness(is_ready: bool, since: Option<Time>) -> Value {
    json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }, "lastTransitionTime": since})
}

pub fn template(image: &str) -> PodTemplateSpec {
    object(json!({"spec": {"containers": [{"image": image}]}}))
}
