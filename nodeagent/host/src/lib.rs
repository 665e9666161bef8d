//! The machine under the node agent: its readings, its files, its CNI plugins, and the metrics that
//! the agent keeps of it.
//!
//! The crate is internal: only what `nodeagent` exports is offered to other programs.

pub mod damage;
pub mod fairness;
pub mod helpers;
#[path = "../../nodeproxy/src/listeners.rs"]
pub mod listeners;
pub mod log_files;
pub mod machine;
pub mod metrics;
pub mod namespace_files;
pub mod network;
pub mod percent;
pub mod private_directory;
pub mod redaction;
pub mod resources;
pub mod untrusted;
pub mod watch_file;
