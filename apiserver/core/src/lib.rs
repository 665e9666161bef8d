//! The request pipeline, and all that a request finds in a [`cluster::Cluster`].
//!
//! - What a request is: [`request`], [`request_info`], [`query`], [`user`].
//! - Who may send it: [`authentication`], [`authorization`], [`audit`].
//! - What becomes of it: [`pipeline`], by what the [`registry`] says of its kind.
//! - Where it is read from: the watch [`cache`], and [`tables`] for `kubectl get`.
//!
//! No built-in kind, admission plugin or listener is known here.

#![forbid(unsafe_code)]

pub mod audit;
pub mod authentication;
pub mod authorization;
pub mod backups;
pub mod cache;
pub mod caller;
pub mod certificates;
pub mod cluster;
pub mod connection;
pub mod defaults;
pub mod expiring;
pub mod handler;
pub mod metrics;
pub mod observed;
pub mod outbound;
pub mod pipeline;
pub mod port_range;
pub mod query;
pub mod reach;
pub mod registry;
pub mod request;
pub mod request_info;
pub mod response;
pub mod settings;
pub mod tables;
pub mod turns;
pub mod user;
pub mod yielding;
