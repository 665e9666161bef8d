//! The supervisor of a machine. [`daemon`] is its process, which keeps the components and the
//! container [`runtime`] running, counts their [`ends`], replaces what [`hangs`], and applies the
//! [`manifests`].

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod daemon;
pub mod ends;
pub mod hangs;
pub mod manifests;
pub mod runtime;
