//! The API server: Kubernetes' API over one request pipeline with two listeners, REST and gRPC.
//!
//! This crate reads the flags, joins the parts and runs the server's own controllers. The parts are the crates in the folders
//! beside `src`, which a request passes in this order:
//!
//! - [`listeners`]: REST on hyper and gRPC on tonic.
//! - [`authentication`] and [`authorization`].
//! - [`pipeline`]: decode, admit ([`admission`]), default and validate ([`kinds`], as the [`registry`] has them).
//! - [`storage`]: the etcd v3 client; [`cache`]: the watch cache that serves every read.

#![forbid(unsafe_code)]

mod check_encryption;
mod controllers;
pub mod embedded;
mod import;
mod options;
mod process;
mod server;
mod virtual_ip;

use apiserver_admission as admission;
use apiserver_core::{
    authentication, authorization, cache, cluster, metrics, pipeline, reach, registry, request, settings, tables, user,
};
use apiserver_expressions as expressions;
use apiserver_handlers::aggregation;
use apiserver_kinds as kinds;
use apiserver_listeners as listeners;
use apiserver_storage as storage;
use apiserver_validation::{self as validation, fields};
pub use options::Options;
pub use process::process;
pub use server::{Addresses, run};

use apiserver_admission::quota;
use apiserver_core::{certificates, port_range};
use apiserver_explain as explain;
use apiserver_history as history;
use apiserver_listeners::{monitoring, peers};
use apiserver_storage::encryption;
use controllers::{basics, bootstrap, credentials, custom, last_copies, repair, restored, roles, survey};
