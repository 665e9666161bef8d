//! The two doors before the one pipeline: REST for kubectl and every client library, gRPC for Keelson's own components.
//!
//! A door turns its protocol into a `pipeline::Request` and an `Answer` back into its protocol. Encodings, discovery and
//! published schemas belong to the REST door; nothing here knows a kind.

mod accept;
mod aggregated;
mod body;
mod calls;
mod connection;
mod credentials;
mod discovery;
mod encode;
pub(crate) mod gate;
pub mod grpc;
mod health;
mod impersonation;
mod openapi;
mod openid;
mod path;
mod query;
mod relay;
mod respond;
pub mod rest;
mod routes;
mod views;
mod warnings;
mod watching;
mod yaml;
