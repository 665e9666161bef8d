//! The codecs of what several components read and write, compiled here once and not in each of
//! them: rustc takes generic functions that a crate below has compiled already (at opt-level 2 and
//! 3 only those that are never inlined).

use std::hint::black_box;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
    Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::StorageClass;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::json::{decode, encode};

/// Never called: that it could be has everything compiled that it names.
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
    json::<ResourceClaim>();
    json::<ResourceSlice>();
    json::<RuntimeClass>();
    json::<Secret>();
    json::<Service>();
    json::<ServiceAccount>();
    json::<StorageClass>();
}

fn json<T: Serialize + DeserializeOwned>() {
    black_box([
        decode::<T> as *const (),
        encode::<T> as *const (),
        from_value::<T> as *const (),
    ]);
}

/// Does what `serde_json::from_value` does, through text. That is slower, but needs no second
/// decoder for the type.
#[inline(never)]
pub fn from_value<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    serde_json::from_slice(&serde_json::to_vec(&value)?)
}
