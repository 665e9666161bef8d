//! The two listeners in front of the one pipeline: REST for kubectl and every client library, gRPC
//! for Keelson's own components.
//!
//! `rest` and `grpc` accept connections, turn their requests into a `pipeline::Request`, and take
//! it through the `gate`. The `table` has the routes of the REST listener and their budgets:
//! resources, `pages` such as discovery, and the API below `/keelson`.

#![forbid(unsafe_code)]

mod credentials;
mod encoding;
mod flow_control;
pub mod gate;
pub mod grpc;
mod keelson;
mod messages;
pub mod monitoring;
mod pages;
pub mod peer_encryption;
pub mod peers;
pub mod rest;
mod table;
