//! One machine of a cluster: its settings, files, certificates and processes, and its connections
//! to the store and the API.
//!
//! The supervisor and the commands of `keelson` both work on these.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod api;
pub mod cluster;
pub mod files;
pub mod host;
pub mod kept;
pub mod pki;
pub mod plan;
pub mod processes;
pub mod requests;
pub mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod volume_room;
