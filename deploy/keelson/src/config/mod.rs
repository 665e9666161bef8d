//! The configuration file: the cluster's [`shared`] one, `config.yaml` and the files of `config.yaml.d`.
//!
//! Keys that are flags of `up` and `join` are added to their command lines ([`command_line`]), so both are validated by the same
//! code. The rest becomes the components' [`settings`], which are stored with the cluster: only `up` and `join` read the file.

mod amend;
mod command_line;
mod file;
pub mod k3s;
pub mod node_metadata;
mod settings;
pub mod shared;
mod show;
mod spelling;

pub use amend::drop_outdated_keys;
pub use command_line::with_configured_flags;
pub use settings::{ComponentFlags, note_origins, store_without_fallback, validate};
pub use show::{Fingerprints, fingerprints, show};
