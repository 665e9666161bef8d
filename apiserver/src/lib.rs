//! The API server: Kubernetes' API over one request pipeline with two doors, REST and gRPC.
//!
//! - [`registry`]: what a kind is, as data; [`kinds`] lists them.
//! - [`storage`]: the etcd v3 client; [`cache`]: the watch cache that serves every read.
//! - [`pipeline`]: authenticate, authorize, decode, admit, default, validate, store, answer.
//! - [`reach`]: HTTP with servers that this one is told of.
//! - [`aggregation`]: groups that other API servers serve; [`proxy`]: how their requests are handed on.
//! - [`doors`]: REST on actix-web and gRPC on tonic, in front of the one pipeline.

pub mod admission;
pub mod aggregation;
mod amounts;
mod audit;
pub mod authentication;
pub mod authorization;
mod basics;
mod bootstrap;
pub mod cache;
mod caller;
mod certificates;
pub mod cluster;
mod command_line;
mod conditions;
mod config_file;
mod control_plane;
mod courtesy;
mod credentials;
mod custom;
mod defaults;
pub mod doors;
#[doc(hidden)]
pub mod embedded;
mod encryption;
mod expiring;
mod explain;
pub mod expressions;
mod fellows;
pub mod fields;
mod flow_control;
mod history;
pub mod kinds;
mod measurements;
pub mod metrics;
mod monitoring;
mod options;
pub mod pipeline;
mod pods;
mod port_range;
mod presence;
mod process;
pub mod proxy;
pub mod query;
mod quota;
pub mod reach;
pub mod registry;
mod repair;
pub mod request;
mod request_info;
pub mod reviews;
mod roles;
mod server;
pub mod settings;
pub mod storage;
pub mod streams;
pub mod subresources;
pub mod tables;
pub mod user;
pub mod validation;
mod virtual_ip;

pub use command_line::CommandLine;
pub use options::Options;
pub use process::process;
pub use server::{Addresses, Error, run, run_with};
