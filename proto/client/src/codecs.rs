//! The codecs of what several components read and write, compiled here once and not in each of them: rustc takes generic functions
//! that a crate below has compiled already (but for opt-level 2 and 3).

use std::hint::black_box;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodTemplateSpec,
    Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::storage::v1::StorageClass;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Error, Value};

/// Never called: that it could be has everything compiled that it names.
#[doc(hidden)]
pub fn compiled() {
    json::<ConfigMap>();
    json::<Endpoints>();
    json::<EndpointSlice>();
    json::<Event>();
    json::<Lease>();
    json::<Namespace>();
    json::<Node>();
    json::<PersistentVolume>();
    json::<PersistentVolumeClaim>();
    json::<Pod>();
    json::<RuntimeClass>();
    json::<Secret>();
    json::<Service>();
    json::<ServiceAccount>();
    json::<StorageClass>();
    value::<PodTemplateSpec>();
}

fn json<T: Serialize + DeserializeOwned>() {
    black_box(serde_json::from_slice::<T> as fn(&'static [u8]) -> Result<T, Error>);
    black_box(serde_json::to_vec::<T> as fn(&T) -> Result<Vec<u8>, Error>);
}

fn value<T: Serialize + DeserializeOwned + 'static>() {
    black_box(serde_json::from_value::<T> as fn(Value) -> Result<T, Error>);
    black_box(serde_json::to_value::<&T> as fn(&'static T) -> Result<Value, Error>);
}
