//! The node agent: registers its node, runs the pods that are bound to it on containerd, and reports on both.

mod autonomy;
mod backups;
mod blobs;
mod cloud;
pub mod context;
mod copiers;
mod cpus;
mod cri;
pub mod csi;
mod damage;
mod devices;
pub mod environment;
pub mod events;
pub mod eviction;
mod fairness;
mod fencing;
#[cfg(test)]
mod fixtures;
mod guard;
mod huge_pages;
pub mod images;
pub mod kubelet_configuration;
mod lease_gate;
#[path = "../proxy/src/listeners.rs"]
mod listeners;
mod local_volumes;
mod log_files;
mod machine;
mod metrics;
mod moves;
mod mtu;
mod namespace_files;
pub mod network;
pub mod node;
mod node_facts;
mod object_watches;
mod options;
mod overuse;
mod percent;
mod plugins;
pub mod pods;
pub mod policy_gate;
mod private_directory;
pub mod probes;
mod process;
mod pushed;
mod redaction;
pub mod registries;
mod released;
pub mod resources;
mod retry;
mod run;
pub mod runtime;
pub mod server;
mod shutdown;
mod sized;
pub mod spec;
mod standby;
pub mod time;
mod untrusted;
pub mod usage;
mod volume_users;
pub mod volumes;
mod watch_file;
mod wireguard;

pub use process::process;
pub use released::options::{Options, run};
pub use run::Error;

// Its name in earlier releases.
#[doc(hidden)]
pub use server as door;
