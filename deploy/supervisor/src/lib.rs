//! The supervisor of a machine, with all that it keeps running.
//!
//! [`daemon`] is its process. The commands of `keelson` work with the same settings, keys and processes, and find them here.

#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod api;
pub mod certs;
pub mod cluster;
pub mod daemon;
pub mod duplicate;
pub mod files;
pub mod fleet;
pub mod hangs;
pub mod incarnation;
pub mod join;
pub mod kept;
pub mod keys;
pub mod machine;
pub mod manifests;
pub mod pki;
pub mod plan;
pub mod processes;
pub mod requests;
pub mod runtime;
pub mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod volume_room;
pub mod witness;
