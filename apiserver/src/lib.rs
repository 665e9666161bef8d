//! The API server: Kubernetes' API over one request pipeline with two listeners, REST and gRPC.
//!
//! This crate reads the flags, joins the parts and runs the server's own controllers. The parts are the crates in the folders
//! beside `src`, and are re-exported here. In the order of a request:
//!
//! - [`listeners`]: REST on hyper and gRPC on tonic.
//! - [`authentication`] and [`authorization`].
//! - [`pipeline`]: decode, admit ([`admission`]), default and validate ([`kinds`], as the [`registry`] has them).
//! - [`storage`]: the etcd v3 client; [`cache`]: the watch cache that serves every read.

#![forbid(unsafe_code)]

mod check_encryption;
mod command_line;
mod controllers;
#[doc(hidden)]
pub mod embedded;
mod import;
mod log_filter;
mod options;
mod process;
mod server;
mod virtual_ip;

pub use apiserver_admission as admission;
pub use apiserver_core::{
    authentication, authorization, cache, cluster, metrics, pipeline, query, reach, registry, request, settings,
    tables, user,
};
pub use apiserver_expressions as expressions;
pub use apiserver_handlers::{aggregation, proxy, reviews, streams, subresources};
pub use apiserver_kinds as kinds;
pub use apiserver_listeners as listeners;
pub use apiserver_storage as storage;
pub use apiserver_validation::{self as validation, fields};
pub use command_line::CommandLine;
/// The first name of [`listeners`].
pub use listeners as doors;
pub use options::Options;
pub use process::process;
pub use server::{Addresses, Error, run, run_with};

use apiserver_admission::quota;
use apiserver_core::{certificates, port_range};
use apiserver_explain as explain;
use apiserver_history as history;
use apiserver_listeners::{monitoring, peers};
use apiserver_storage::encryption;
use controllers::{basics, bootstrap, credentials, custom, last_copies, repair, restored, roles, survey};
