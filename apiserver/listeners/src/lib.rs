//! The two listeners in front of the one pipeline: REST for kubectl and every client library, gRPC for Keelson's own components.
//!
//! `rest` and `grpc` accept connections. `routes` and `calls` turn their requests into a `pipeline::Request`, take it through the
//! `gate`, and encode its response. The `table` has the routes of the REST listener and their budgets.
//! Encodings, discovery and published schemas belong to the REST listener.

mod accept;
mod aggregated;
mod body;
pub mod calls;
mod connect;
mod connection;
mod control_plane;
mod credentials;
mod discovery;
mod encode;
mod endpoints;
mod flow_control;
pub mod gate;
pub mod grpc;
mod heads;
mod health;
mod history;
mod impersonation;
mod keelson;
mod large;
mod message;
pub mod monitoring;
mod openapi;
mod openid;
mod origin;
mod pages;
mod past;
mod path;
#[doc(hidden)]
pub mod peer_encryption;
pub mod peers;
mod query;
mod relay;
mod respond;
pub mod rest;
mod routes;
mod sending;
mod table;
mod upgrade;
mod views;
mod warnings;
mod watching;
mod yaml;

use apiserver_core::{
    audit, authentication, authorization, cache, caller, cluster, defaults, metrics, pipeline, reach, registry,
    request, request_info, tables, user, yielding,
};
use apiserver_explain as explain;
use apiserver_handlers::{aggregation, proxy, streams};
use apiserver_storage as storage;
use apiserver_validation::{amounts, config_file, fields};

// Its name in earlier releases.
#[doc(hidden)]
pub use peers as fellows;
