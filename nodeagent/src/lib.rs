//! The node agent: registers its node, runs the pods that are bound to it on containerd, and reports on both.

mod cri;
mod eviction;
mod fencing;
#[cfg(test)]
mod fixtures;
mod guard;
mod images;
mod kubelet_configuration;
pub mod node;
mod options;
mod process;
mod run;
mod server;
mod shutdown;
mod usage;
mod volumes;

pub use process::process;
