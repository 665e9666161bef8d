//! What makes machines one cluster, and keeps them so: joining, the renewal of certificates and
//! keys, incarnations, the detection of clones, and the channel between their supervisors.

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod certs;
pub mod duplicate;
pub mod fleet;
pub mod incarnation;
pub mod join;
pub mod keys;
pub mod witness;
