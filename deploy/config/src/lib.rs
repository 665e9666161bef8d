//! A machine's configuration file: the cluster's [`shared`] one, `config.yaml` and the files of
//! `config.yaml.d`.
//!
//! The commands add the keys that are flags of `up` and `join` to their command lines. The rest
//! becomes the components' settings, which are stored with the cluster, so that the supervisor
//! never reads the file.

#![forbid(unsafe_code)]
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod amend;
pub mod file;
mod in_force;
pub mod k3s;
pub mod node_metadata;
mod settings;
pub mod shared;
pub mod spelling;

pub use amend::drop_outdated_keys;
pub use in_force::{Fingerprints, fingerprints, in_force};
pub use settings::{ComponentFlags, note_origins, store_without_fallback, validate};
