//! How a component talks to the API server: typed calls, caches that follow watches, work queues,
//! leader election and events. Everything goes through the gRPC listener of `keelson_grpc::api`,
//! under mutual TLS.
//!
//! Start with [`Client`]; `client.namespaced::<Pod>("default")` gives an [`Api`],
//! [`informer::Informer`] a cache that stays current by one watch.

#![forbid(unsafe_code)]

pub mod address_pools;
mod api;
mod client;
pub mod cloud;
pub mod codecs;
mod declare;
pub mod device_taints;
pub mod endpoints;
mod error;
pub mod events;
mod failover;
pub mod informer;
mod json;
mod key;
mod kubeconfig;
pub mod labels;
pub mod leader;
pub mod local_volumes;
mod metrics;
pub mod nodes;
mod object;
pub mod offline;
mod options;
pub mod placement;
pub mod questions;
pub mod resource_claims;
pub mod snapshots;
pub mod storage;
pub mod trace;
mod transport;
mod watch;
pub mod workqueue;

pub use api::{Api, List};
pub use client::Client;
pub use error::Error;
/// The Lease that makes the caller a leader; each write can be made to depend on it.
pub use keelson_grpc::api::LeaderGuard;
pub use key::ObjectKey;
pub use kubeconfig::Kubeconfig;
pub use object::{
    Cached, Object, PartialObject, Resource, annotation, is_later, key_of, reference, slim_metadata,
};
pub use options::{ClientOptions, DeleteOptions, ListOptions, Patch, Propagation, WatchOptions};
pub use transport::connect_through;
pub use watch::{WatchEvent, WatchStream};
