//! The gateway: serves Ingresses and Gateway API on its node, and sends requests straight to pods.
//!
//! `sync` follows the API server and swaps in routes, endpoints and certificates; `serve` handles
//! connections with whatever is in force when each request arrives. Status, events and ACME are the
//! gateway controller's, once for the cluster.
#![forbid(unsafe_code)]

mod options;
mod process;
mod run;
mod serve;
mod sync;

pub use options::Options;
pub use process::process;
pub use run::{Error, run};
