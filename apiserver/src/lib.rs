//! The API server: Kubernetes' API over one request pipeline with two listeners, REST and gRPC.
//!
//! This crate reads the flags, joins the parts and runs the server's own controllers. The parts are
//! the crates in the folders beside `src`, which a request passes in this order:
//!
//! - [`listeners`]: REST on hyper and gRPC on tonic.
//! - [`authentication`] and [`authorization`].
//! - [`pipeline`]: decode, admit ([`admission`]), default and validate ([`kinds`], as the
//!   [`registry`] has them).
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

pub use options::Options;
pub use process::process;
pub use server::{Addresses, run};
